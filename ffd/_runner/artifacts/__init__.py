"""Store a task's artifacts.

Start with `store`, which runs after a success, and `failure_store`. For a gang, continue with `gang_exchange`.
"""

ARTIFACT = "FFD_ARTIFACT_"  # starts the variable with an artifact's path
