"""Task result caching: cache keys and the table of cached results."""
