"""Read the artifacts and metrics of other tasks."""
