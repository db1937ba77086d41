"""The shell script that verifies and registers artifacts on shared storage."""
