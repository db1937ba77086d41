"""Dashboard widgets: a virtualized list (`lines`) and its subclasses, status bars, and a confirmation dialog."""
