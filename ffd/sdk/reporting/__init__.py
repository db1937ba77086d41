"""Decide what a process reports to the daemon, and when."""
