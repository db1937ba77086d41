"""`ffd policy`: keep tenants, quotas, budgets, roles and schedules in a file. This package is a client of the API.

Read the modules in this order:

    syntax      the file's fields, and their JSON Schema
    file        reads and checks a file
    schedules   reads the workflow files of schedules, and compares schedules
    live        reads the same things from the daemon
    changes     lists the differences, as users see them
    limits      computes what each project may use
    order       sorts the changes to tenants, so that no intermediate state lifts a limit
    requests    makes one change through the API
    plan        combines all this into a list of requests
    export      writes the daemon's state as a file

Nothing records what was applied before. A plan depends only on the file and the daemon's present state, so an
interrupted `apply` is finished by planning again.
"""
