"""Rules that the SDK, the runner and the daemon share. They need only the standard library of Python 3.9."""
