"""Stored secrets and their keys."""
