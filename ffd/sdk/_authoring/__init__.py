"""Build workflows from Python functions."""
