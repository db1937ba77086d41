"""Commands that give access to the processes and files of a task.

Start with `exec`, on which `cp`, `port_forward` and `ssh_proxy` build. For `ffd shell`, start with `shell`.
"""
