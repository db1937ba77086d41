# shellcheck shell=sh
# The part of the stop hook that sends SIGTERM to the task's processes.
#
# The death of a `tee` or a data loader would break the program, so the other processes are then signaled one by one.
# Numeric order puts a script before its commands, so that it cannot go on to the next one.

if [ -z "$spared" ]; then
  # shellcheck disable=SC2154 # from stop_hook_find.sh
  for group in $groups; do kill -TERM "$group"; done
else
  for digits in 1 2 3 4 5 6 7; do
    # shellcheck disable=SC2154 # from stop_hook_find.sh
    for pid in $pids; do [ ${#pid} != $digits ] || is_spared "$pid" || kill -TERM "$pid"; done
  done
fi
