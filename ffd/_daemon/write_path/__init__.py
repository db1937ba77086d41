"""The write path: inputs wait in the `inbox`, and the `controller` steps the core and commits the result."""
