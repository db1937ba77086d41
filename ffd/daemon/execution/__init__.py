"""The link to the runtime, which executes the core's effects and reports what happens to tasks.

Start with `executor`, which connects the components, and then read `launcher`, `watcher` and `timers`.

    a task's environment        `launch_secrets`, `submitter_env`, `variable_*`
    running attempts            `ephemeral`, `long_polls`, `report_pacing`
    metrics and measured use    `metric_watch`, `metric_sources`, `step_times`, `measured_use`
    idle and stalled attempts   `activity`, `attention`, `idle_stacks`, `idle_gpus`
    cache hits                  `artifact_checks`
    autoscaling                 `demand`
"""
