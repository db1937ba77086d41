"""Code that the SDK, the runner, the daemon and the clients share, such as addresses and saved logins.

It needs only the standard library of Python 3.9, and imports neither the SDK nor the runner.

There is no single entry point. Start with the first module of a subject:

    reaching the daemon   `contexts`, `credentials`, `addresses`, `tcp`, `tls`
    what tasks report     `report_lines`, `keepalive`, `work_queue`
    a command's files     `program_files`, `command_words`, `program_problems`
    a task's processes    `process_tree`, `stack_signal`, `masker`, `progress_bars`
"""
