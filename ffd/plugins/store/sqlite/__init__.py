"""The SQLite store.

Start with `store` and `schema`, and then read `writer`, which performs all writes.
"""
