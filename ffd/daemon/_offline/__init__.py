"""Tools that need exclusive access to the store, such as `ffd fsck` and `ffd store copy`."""
