# shellcheck shell=sh
# The functions that wait for the program's output filters (see output_filters.py).
#
# * `inspect` sets `group`, `flags` and `start` from /proc/PID/stat.
# * `has_starting_job` uses grep, because a shell reads a file byte by byte, and a machine can have many processes.
# * `patience` sets `limit` to the number of ticks that the running filters get, or to 0 if there are none. `has_filter`
#   is empty if it found only a job that was just forked.
# * `await_filters` uses a subshell, so that its variables do not overwrite the task's.

# shellcheck disable=SC2086 # splits the fields
inspect() { read -r line <"$1/stat" && set -- ${line##*) } && group=$3 && flags=$7 && start=${20}; }

has_starting_job() {
  # shellcheck disable=SC2013 # these paths have no spaces
  for file in $(grep -l ") [RD] [0-9]* $own_group " /proc/[0-9]*/stat); do
    ! [ "${file%/*}" -ef /proc/self ] && inspect "${file%/*}" || continue
    [ $((flags & __FORKED_FLAG__)) = 0 ] || [ "$start" -lt "$own_start" ] || return 0
  done
  return 1
}

patience() {
  limit=0; has_filter=
  if has_starting_job || has_starting_job; then limit=__WAIT_TICKS__; fi
  for process in /proc/[0-9]*; do
    # shellcheck disable=SC2043 # the placeholder is a list
    for fd in __INPUTS__; do
      pipe=$process/fd/$fd
      [ -p "$pipe" ] && ! [ "$pipe" -ef /proc/$$/fd/$fd ] && inspect "$process" || continue
      [ "$group" = "$own_group" ] && [ "$start" -ge "$own_start" ] || continue
      limit=__WAIT_TICKS__; has_filter=1
      for output in /proc/[0-9]*/fd/[12]; do ! [ "$output" -ef "$pipe" ] || continue 2; done
      limit=__FINISH_WAIT_TICKS__
      return
    done
  done
}

await_filters() (
  inspect /proc/$$ || exit 0
  own_group=$group; own_start=$start; ticks=0
  while patience; [ "$ticks" -lt "$limit" ]; do
    sleep __TICK_S__ || { sleep 1; ticks=$((ticks + __TICKS_PER_S__)); }
    ticks=$((ticks + 1))
  done
  [ -z "$has_filter" ] || echo 'ffd: __GAVE_UP__'
) 2>/dev/null
