"""Commands that start and control workflows."""
