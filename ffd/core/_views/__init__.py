"""Read-only views that build API responses (the types in `core.pages`) from the daemon's in-memory state."""
