"""The plugin interfaces that are not public, and the calls of optional features.

Start with `optional`, which calls the optional features. Most other modules define one interface each, such as
`blob_store` or `cold_logs`.
"""
