"""Facts about this installation of ffd, and file operations on its machine, for the daemon and the CLI.

The modules are mostly independent. Start with `installation` and `sdk_files` for this copy of ffd, or with
`read_recorder` and `file_changes` for the files that tasks use.
"""
