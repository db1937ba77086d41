"""Read a pod's log and files, and run commands in it."""
