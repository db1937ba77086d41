"""Read-only views that turn the state into the pages that the API serves."""
