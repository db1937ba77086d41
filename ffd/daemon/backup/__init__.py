"""`ffd backup` and `ffd restore`. `layout` defines the stored format, and `create` explains why it is consistent.

Start with those two modules, and then read `verify` and `restore`.
"""
