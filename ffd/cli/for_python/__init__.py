"""The programs with which the Python client (`ffd.sdk.installed`) uses the command line's code.

They run in a child process, so the user's process gets none of the daemon's imports, signal handlers or event loops.

    execute   submits a workflow and follows it like `ffd run`, on a temporary daemon if none is running
    read      serves the saved state while no daemon is running

Each reply is one line of JSON (see `messages`).
"""
