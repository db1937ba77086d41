"""Commands that show workflows and their results."""
