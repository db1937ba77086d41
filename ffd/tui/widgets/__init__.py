"""Dashboard widgets: a virtualized list (`lines`) and its subclasses, status bars, and a confirmation dialog.

Start with `lines`, and then read `table`, which `graph` and `timeline` extend.
"""
