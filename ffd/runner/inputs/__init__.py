"""Read-only inputs, which the tasks of a project share on each machine."""
