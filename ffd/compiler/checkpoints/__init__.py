"""Compile and check the fields about checkpoints, and the tasks that read them."""
