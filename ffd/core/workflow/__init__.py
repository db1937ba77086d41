"""A workflow in memory, and the rules about its tasks that need no scheduler.

Start with `dag`, the graph of a definition, and `live`, a run's state. Then read by subject:

    when a task runs        `outcomes`, `fanout`, `succeeded_items`, `work_queue`
    values                  `expr_context`, `outputs`, `metric_outputs`
    sub-workflows           `copies`
    inputs and artifacts    `files`
    running again           `retries`, `same_work`, `checkpoints`, `progress`, `avoided_nodes`, `skipped_attempts`
    warnings                `attention`, `doubts`
    storage                 `spec_rows`, `prebuilt`, `retention_periods`
"""
