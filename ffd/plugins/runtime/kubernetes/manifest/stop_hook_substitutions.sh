# shellcheck shell=sh
# The part of the stop hook that sends SIGTERM so that no script continues after a cut-off `$(...)`.
#
# It follows `local.stops.Substitutions`. In the mask of caught signals, SIGURG is bit 22.

# Take a path in /proc/PID/fd, and test whether the descriptor is open for reading (0) or writing (1).
has_mode() { { read -r _ && read -r _ flags; } <"${1%/*}info/${1##*/}" && [ $((flags & 3)) = "$2" ]; }

# Set $pipe to a pipe that process $1 reads and process $2 writes. Without $2, any writer will do.
find_pipe() {
  for pipe in "/proc/$1/fd/"*; do
    [ "${pipe##*/}" -gt 2 ] && [ -p "$pipe" ] && has_mode "$pipe" 0 || continue
    [ $# = 2 ] || return 0
    for end in "/proc/$2/fd/"*; do [ "$end" -ef "$pipe" ] && has_mode "$end" 1 && return; done
  done
  false
}

# Set $log to a path that leads to the log of process $1, wherever that process has redirected its own output.
# The log is the main process's stdout, except under a relay, which sends the sidecar only what it reads from its pipe.
find_log() {
  # shellcheck disable=SC2154 # from stop_hook_find.sh
  log=/proc/$main/fd/1
  child=$1
  while [ "$child" != "$main" ] && read -r stat <"/proc/$child/stat"; do
    # shellcheck disable=SC2086 # splits the fields
    set -- ${stat##*) }
    if runs "$2" __RELAY__ && find_pipe "$2" "$child"; then log=$pipe; return; fi
    child=$2
  done
}

pipes=; paused=
# shellcheck disable=SC2154 # from stop_hook_find.sh
for pid in $pids; do
  read -r stat <"/proc/$pid/stat" || continue
  case $stat in "$pid (bash) "* | "$pid (sh) "*) ;; *) continue ;; esac
  # shellcheck disable=SC2086 # splits the fields
  set -- ${stat##*) }
  [ $((${32} >> 22 & 1)) = 1 ] || continue
  pause "$pid"; paused="$pid $paused"
  # Just after a fork, the shell still holds both ends, so the output would never end.
  for _ in 1 2 3 4 5; do find_pipe "$pid" "$pid" || break; kill -CONT "$pid"; sleep 0.1; pause "$pid"; done
  children=; read -r children <"/proc/$pid/task/$pid/children"
  child=${children##* }
  [ -n "$child" ] && find_pipe "$pid" || continue
  # A running child could move its output to a descriptor that the search has already passed.
  pause "$child"; paused="$child $paused"
  if find_pipe "$pid" "$child"; then kill -ALRM "$pid"; pipes="$pipes $pipe"; fi
done
__SIGNAL__
# Children come first: with `set -m`, a shell would take a paused child as finished.
for pid in $paused; do case $pipes in *"/proc/$pid/"*) ;; *) kill -CONT "$pid" ;; esac; done
for pipe in $pipes; do
  while read -r _; do :; done <"$pipe"
  pid=${pipe#/proc/}; pid=${pid%%/*}
  # A broken pipe must end only the subshell.
  (find_log "$pid"; echo '__SCRIPT_ENDED__' >>"$log")
  kill -CONT "$pid"
done
