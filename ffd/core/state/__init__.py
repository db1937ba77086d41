"""The core's state: applying events, maintaining indexes, and loading and saving rows.

Start with `indexes`, which holds the rows in memory, and `persistence`, which loads and saves them. Then read `apply`,
which defines `State` and applies each event, with the help of the `apply_*` modules. Only this package uses the
members of `State` that start with an underscore.

    resources in use   `allocations`, `node_capacities`, `user_usage`, `gpu_time`, `gpu_numbers`
    the ready queue    `avoiding_gangs`, `estimate_changes`
    temporary states   `dry_run`, `reload`
"""
