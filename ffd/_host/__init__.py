"""Facts about this installation of ffd, and file operations on its machine, for the daemon and the CLI."""
