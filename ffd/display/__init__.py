"""Text formatting and workflow progress tracking, shared by the CLI and the dashboard.

This package makes no API calls. Only the `terminal` module reads the clock or accesses the terminal.

Start with `terminal` and `formatting`, on which many of the other modules build. Then read by subject:

    describing a run        `details`, `results`, `time_split`, `measured_use`, `document`
    references              `refs`
    following a run         `workflow_tracker`, `gang_events`
    logs                    `log_excerpt`
    why, diff and metrics   `explanation`, `run_diff`, `plot`
"""
