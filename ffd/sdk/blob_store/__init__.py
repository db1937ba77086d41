"""Transfer files and directories through the blob store.

Start with `manifest`, the format, and then read `transfer` and `client`.
"""
