"""Dashboard screens. Each screen extends `frame.Frame` with its own content, data source and key bindings."""
