"""Read a pod's log and files, and run commands in it.

Start with `pod_logs` for a pod's log, or with `pod_streams` for commands, ports and files.
"""
