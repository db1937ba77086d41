"""The backends that start the pods of an attempt together. `gang` defines their interface."""
