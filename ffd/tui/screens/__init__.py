"""Dashboard screens. Each screen extends `frame.Frame` with its own content, data source and key bindings.

Start with `frame`, and then read `live_list`, `report` and `pager`, the bases of the table, text and log screens.

    the overview    `overview`, `overview_tables`, `map_panel`, `run_preview`
    lists of runs   `workflows`, `runs`
    one workflow    `workflow`, `describe`, `why`, `logs`, `metrics`, `downloads`
    the cluster     `cluster`
    starting runs   `schedules`, `param_form`
"""
