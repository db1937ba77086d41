"""Code that the SDK, the runner, the daemon and the clients share, such as addresses and saved logins.

It needs only the standard library of Python 3.9, and imports neither the SDK nor the runner.
"""
