"""The daemon's implementation of the API's `Engine` interface. Start with `engine`."""
