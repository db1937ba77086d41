"""The daemon's checks of users' files. `run_checks` has a method for each moment, and `reader` does the blocking I/O.

| Moment          | Checks                                                                      |
|-----------------|-----------------------------------------------------------------------------|
| `at_submission` | `submitted_files`                                                           |
| `at_retry`      | `file_digests`, `edited_scripts`, and then `submitted_files` again          |
| `before_launch` | `submitted_files`, `awaited_files`                                          |
| `after_exit`    | `checkpoint_links`, `overwritten_models`, `named_data`, then `edited_files` |
| `before_hit`    | `read_checks`                                                               |
"""
