"""Task result caching: cache keys and the table of cached results.

Start with `cache_key` and `result_cache`. `misses` explains a miss, and `hit_checks` finds reasons to doubt a hit.
"""
