# shellcheck shell=sh
# Kill the processes of an exec session when stdin ends (see exec_shell.py).
#
# Argument: the tag's value. A line on stdin means that the command has exited. Otherwise it may still be starting.

trap '' TERM PIPE
for tool in grep sed tr sleep; do command -v $tool >/dev/null || exit 127; done
tag=FFD_EXEC_ID=$1

kill_session() {
  tagged=
  # shellcheck disable=SC2034 # only counts
  for round in 1 2 3 4 5 6 7 8 9; do
    tagged=$tagged$(grep -l "$tag" /proc/[0-9]*/environ /proc/[0-9]*/cmdline) found=
    for process in /proc/[0-9]*; do
      read -r stat <"$process/stat" || continue
      # shellcheck disable=SC2086 # splits the fields
      set -- ${stat##*) }
      [ "$1" != Z ] || continue
      case $tagged in *"$process/"* | *"/proc/$4/"*) kill -KILL "${process#/proc/}"; found=yes ;; esac
    done
    [ -n "$found" ] || return 0
  done
} 2>/dev/null

echo ready
# shellcheck disable=SC2034 # any line will do
read -r line || { kill_session; sleep 2; }
kill_session
