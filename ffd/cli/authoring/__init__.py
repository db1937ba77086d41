"""Commands for writing workflow files."""
