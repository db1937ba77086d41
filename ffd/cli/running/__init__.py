"""Commands that start and control workflows.

Start with `submit`, whose code `run` and `retry` share, and then read `progress`, which follows a workflow.

    other ways to start    `one_line`, `repeat`, `schedule`
    the progress display   `live`, `progress_text`, `interrupts`, `run_summary`
    controlling a run      `control`, `restart`, `remove`, `notify`, `unfinished`, `unawaited`
    code and inputs        `code`, `new_code`, `local_inputs`
"""
