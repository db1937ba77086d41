"""Handlers for commands, reports and events. The tables in `core.step` dispatch to them.

Start with `step_context`, which every handler gets. Then follow a task through `submit`, `launch`, `report_handlers`
and `completion`. The other modules, by subject:

    a user's commands       `preconditions`, `control`, `restart`, `cancel_item`, `approval`, `expiry`
    before a task starts    `cache_lookup`, `add_copies`, `item_requests`, `queue_timeouts`, `waits`
    while a task runs       `timers`, `progress`, `checkpoints`, `work_queue`, `roles`
    failures and warnings   `faults`, `recovery`, `attention`, `doubts`, `result_doubts`
    nodes and tenants       `cluster`
    a new leader            `daemon_restart`, `restore`
"""
