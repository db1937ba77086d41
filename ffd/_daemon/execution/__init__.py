"""The link to the runtime, which executes the core's effects and reports what happens to tasks."""
