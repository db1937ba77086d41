"""Tools that use the store from outside a daemon, such as `ffd fsck` and `ffd store copy`."""
