"""The plugin interfaces that are not public, and the calls of optional features."""
