"""Rank a sweep's trials. The command line calls this code, and the API server does so for the web pages."""
