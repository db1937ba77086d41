"""Transfer files and directories through the blob store.

Start with `manifest`, the format, and then read `transfer` and `client`.

The package must not be named `blobs`. A program that imported 0.11.0 before an upgrade redirects that name.
"""
