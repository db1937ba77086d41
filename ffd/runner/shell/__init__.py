"""The programs that run inside the task of `ffd shell`. They are part of the standalone SDK.

    task wrapper ── ffd-shell serve ── bash ── the user's commands
                          ▲ Unix socket
    ffd exec ────── ffd-shell attach

The wrapper writes the command `ffd-shell` (`setup`). Its `serve` owns the shell's terminal (`host`), so the shell
outlives any connection and the daemon. `ffd shell` runs `ffd-shell attach` through the ordinary exec call (`attach`).
"""

# The exit codes of `ffd-shell attach`.
ENDED, DETACHED, TAKEN_OVER, DISCONNECTED = 0, 70, 71, 72
COMMAND, TASK_COMMAND = "ffd-shell", "ffd-task"
FILES = "shell-files"  # the directory in $FFD_SPOOL_DIR that becomes the shell's artifact
USED = ".shell-used"  # the file in $FFD_SPOOL_DIR that each SSH command touches, if the task is a shell
