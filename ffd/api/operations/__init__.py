"""The operations that the gRPC and HTTP servers share, with one module for each feature.

There is no single entry point. Start with `project_secrets` as an example, and then read by subject:

    changing a run           `restart`, `run_changes`, `retention`
    reading a run            `run_source`, `diff`, `series`, `artifact_files`
    access to tasks          `running_replicas`, `exec_sessions`, `file_copy`, `stacks`
    schedules                `schedules`, `timetables`, `schedule_owners`
    users and roles          `users`, `members`, `can`
    quotas and usage         `tenants`, `usage`, `idle_gpus`, `storage`
    dashboards and pollers   `live_pages`, `shared_answers`
"""
