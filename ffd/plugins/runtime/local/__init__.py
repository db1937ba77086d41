"""The local runtime, which runs replicas as processes on this machine."""
