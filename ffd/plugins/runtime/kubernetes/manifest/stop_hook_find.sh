# shellcheck shell=sh
# The first part of the stop hook (see stop_hook.py), which finds the task's processes.
#
# The hook also sees the processes of sidecars, and tells them apart by their cgroup. The oldest process is the main
# one.
# In /proc/PID/stat after the name, $3 is the group, $4 the session and $20 the start time. $31 and $32 are the masks of
# ignored and caught signals, in which SIGTERM is 16384.

trap '' TERM
exec 2>/dev/null

handles() {
  # shellcheck disable=SC2086 # splits the fields
  read -r line <"/proc/$1/stat" && set -- ${line##*) } && above=$2 && [ $(((${31} | ${32}) & 16384)) != 0 ]
}

runs() { read -r line <"/proc/$1/cmdline"; case $line in *"$2"*) ;; *) false ;; esac; }

# Take a data loader's worker and its parent, and add to $spared what `process_tree.without_data_loaders` leaves out.
spare_loader() {
  if handles "$2"; then spared="$spared $1"; return; fi
  if runs "$2" __FORK_SERVER__ && handles "$above"; then spared="$spared $1 $2"; fi
}

is_spared() { case "$spared " in *" $1 "*) ;; *) false ;; esac; }

is_in() {
  read -r stat <"/proc/$1/stat" && case ${stat##*) } in $2*) ;; *) false ;; esac
}

# SIGTERM would be delivered before a SIGSTOP that is still pending, so the hook waits until the process has stopped.
pause() { while kill -STOP "$1" && is_in "$1" '[RS]'; do :; done; }

session=; [ ! -e __SESSION_FILE__ ] || read -r session <__SESSION_FILE__
cgroup() { found=; while read -r line; do found=$found$line; done <"$1/cgroup"; }
cgroup /proc/self; own=$found; groups=' '; pids=; spared=; oldest=
for process in /proc/[0-9]*; do
  cgroup "$process" && [ "$found" = "$own" ] && read -r stat <"$process/stat" || continue
  # shellcheck disable=SC2086 # splits the fields
  set -- ${stat##*) }
  pid=${process#/proc/}; start=$((${20} * 4194304 + pid))
  # shellcheck disable=SC2034 # for the later parts
  [ "$start" -gt "${oldest:-$start}" ] || { oldest=$start; main=$pid; }
  [ "${session:-$4}" = "$4" ] || continue
  case $stat in
    "$pid (tee) "*) spared="$spared $pid" ;;
    "$pid (__LOADER_NAME__) "*) spare_loader "$pid" "$2" ;;
    *) [ $((${32} & __LOADER_MASK__)) != __LOADER_HANDLERS__ ] || spare_loader "$pid" "$2" ;;
  esac
  pids="$pids $pid"
  case $groups in *" -$3 "*) ;; *) groups="$groups-$3 " ;; esac
done
