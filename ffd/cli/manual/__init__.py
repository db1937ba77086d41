"""The `ffd docs` command, which lists, prints and searches the manual that is installed with ffd."""
