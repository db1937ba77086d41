"""The read path: stored and archived workflows, event streams and trends.

Start with `reads`, which answers queries from memory or the store, and `ref_resolver`, which finds a workflow's ID.

    events             `publisher`, `removed_events`, `attempt_histories`
    lists of runs      `runs`, `run_warnings`, `last_metrics`, `unranked_metrics`
    the archive        `archive`, `archive_format`, `archive_reindex`
    usage and trends   `gpu_sampler`, `cluster_usage`, `measured_usage`, `tenant_metrics`, `trends`
"""
