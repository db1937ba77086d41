"""Code that several kinds of plugin share with the daemon."""
