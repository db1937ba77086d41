"""Support for the names and call signatures of earlier releases. `ffd.moved` is the table that drives it."""
