"""Select, pack and upload a code snapshot."""
