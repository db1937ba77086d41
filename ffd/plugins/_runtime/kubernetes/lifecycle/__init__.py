"""Create, stop and end pods."""
