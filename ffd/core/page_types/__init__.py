"""API response types that `pages` exports."""
