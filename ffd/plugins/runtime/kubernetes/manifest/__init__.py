"""Build a replica's pod manifest.

Start with `pod_spec`, which combines `pod_command`, `pod_env` and `pod_volumes`. `pod_layout` has the names and
directories on which they must agree.
"""
