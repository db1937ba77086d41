"""Compilation and validation of submitted workflows. Start with `submission`."""
