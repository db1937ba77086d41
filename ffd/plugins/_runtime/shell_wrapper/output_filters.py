"""The shell wrapper's wait for the program's output filters. `ffd._runner.processes` describes the rule."""

# These must match the runner's. Importing them would load the SDK, which plugins may not import.
WAIT_S, FINISH_WAIT_S = 2, 30
INPUTS = (63, 62, 0)
FORKED_FLAG = 0x40
GAVE_UP = "a background process that reads from a pipe is still running, so artifacts that it writes may be incomplete"

TICKS_PER_S = 20

# * `inspect` sets `group`, `flags` and `start` from /proc/PID/stat.
# * `has_starting_job` uses grep, because a shell reads a file byte by byte, and a machine can have many processes.
# * `patience` sets `limit` to the number of ticks that the running filters get, or to 0 if there are none. `has_filter`
#   is empty if it found only a job that was just forked.
# * `await_filters` uses a subshell, so that its variables do not overwrite the task's.
FILTERS = f"""
inspect() {{ read -r line <"$1/stat" && set -- ${{line##*) }} && group=$3 && flags=$7 && start=${{20}}; }}
has_starting_job() {{
  for file in $(grep -l ") [RD] [0-9]* $own_group " /proc/[0-9]*/stat); do
    ! [ "${{file%/*}}" -ef /proc/self ] && inspect "${{file%/*}}" || continue
    [ $((flags & {FORKED_FLAG})) = 0 ] || [ "$start" -lt "$own_start" ] || return 0
  done
  return 1
}}
patience() {{
  limit=0; has_filter=
  if has_starting_job || has_starting_job; then limit={WAIT_S * TICKS_PER_S}; fi
  for process in /proc/[0-9]*; do
    for fd in {" ".join(map(str, INPUTS))}; do
      pipe=$process/fd/$fd
      [ -p "$pipe" ] && ! [ "$pipe" -ef /proc/$$/fd/$fd ] && inspect "$process" || continue
      [ "$group" = "$own_group" ] && [ "$start" -ge "$own_start" ] || continue
      limit={WAIT_S * TICKS_PER_S}; has_filter=1
      for output in /proc/[0-9]*/fd/[12]; do ! [ "$output" -ef "$pipe" ] || continue 2; done
      limit={FINISH_WAIT_S * TICKS_PER_S}
      return
    done
  done
}}
await_filters() (
  inspect /proc/$$ || exit 0
  own_group=$group; own_start=$start; ticks=0
  while patience; [ "$ticks" -lt "$limit" ]; do
    sleep {1 / TICKS_PER_S} || {{ sleep 1; ticks=$((ticks + {TICKS_PER_S})); }}
    ticks=$((ticks + 1))
  done
  [ -z "$has_filter" ] || echo 'ffd: {GAVE_UP}'
) 2>/dev/null
"""
