"""Code that several kinds of plugin share with the daemon.

There is no single entry point. Start with the module that your plugin imports:

    external servers   `server_url`, `clickhouse`
    event export       `export_settings`, `event_keys`
    runtimes           `python_envs`, `tenant_policy`, `workflow_directories`, `py_spy`
    schedules          `trigger_records`
    simulation         `pretend`, `simulated_task`
    asynchronous I/O   `concurrency`, `file_io`
"""
