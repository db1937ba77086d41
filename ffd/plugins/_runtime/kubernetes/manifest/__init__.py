"""Build a replica's pod manifest."""
