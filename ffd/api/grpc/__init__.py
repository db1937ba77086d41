"""The gRPC server and its services.

Start with `server`, which has the decorators for handlers, and then read `workflows` as an example of a service. The
other modules are services too:

    runs                `live`, `series`, `diff`, `schedules`, `notices`, `retention`, `storage`
    running tasks       `tasks`, `exec`, `stacks`
    the cluster         `cluster`, `export`
    users and secrets   `login`, `users`, `roles`, `project_secrets`
"""
