"""The Postgres store.

Start with `store` and `schema`, and then read by subject:

    connecting             `connections`, `dsn`, `addresses`, `errors`
    failover               `liveness`, `high_water`
    tables and retention   `tables`, `history`, `retention`
    copies and checks      `copy`, `export`, `snapshot`, `doctor`
"""
