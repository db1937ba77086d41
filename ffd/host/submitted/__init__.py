"""Run the code and settings that were submitted, although a task without `code` runs in the user's directory.

| Module                   | Job                                                                 | Runs in     |
|--------------------------|---------------------------------------------------------------------|-------------|
| `selection`              | Chooses the files of a project                                      | The daemon  |
| `store`                  | Writes their text at submission, and deletes it with the last run   | The daemon  |
| `languages`              | Says which files Python reads                                       | The daemon  |
| `texts`                  | Reads the stored text, and decides whether a task gets it           | Both        |
| `hook`                   | Gives that text to Python, and notes the source files it writes     | Each task   |

`daemon.checks.submitted_sources` calls the daemon's part. `plugins.runtime.submitted_hook` installs the hook.

A copy of the directory would move the task's outputs, and mount namespaces are often forbidden.
"""
