"""Commands that set up and maintain a daemon, and configure the client."""
