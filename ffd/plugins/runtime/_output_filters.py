"""The shell wrapper's wait for the program's output filters. `ffd.sdk._output_filters` describes the rule."""

# These must match the SDK's, which plugins may not import.
WAIT_S, FINISH_WAIT_S = 2, 30
INPUTS = (63, 62, 0)
GAVE_UP = "a background process that reads from a pipe is still running, so artifacts that it writes may be incomplete"

TICKS_PER_S = 20

# * `inspect` sets `group` and `start` to the process group and start time of /proc/PID.
# * `patience` sets `limit` to the number of ticks that the running filters get, or to 0 if there are none.
# * `await_filters` uses a subshell, so that its variables do not overwrite the task's.
FILTERS = f"""
inspect() {{ read -r line <"$1/stat" && set -- ${{line##*) }} && group=$3 && start=${{20}}; }}
patience() {{
  limit=0
  for process in /proc/[0-9]*; do
    for fd in {" ".join(map(str, INPUTS))}; do
      pipe=$process/fd/$fd
      [ -p "$pipe" ] && ! [ "$pipe" -ef /proc/$$/fd/$fd ] && inspect "$process" || continue
      [ "$group" = "$own_group" ] && [ "$start" -ge "$own_start" ] || continue
      limit={WAIT_S * TICKS_PER_S}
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
  [ "$limit" = 0 ] || echo 'ffd: {GAVE_UP}'
) 2>/dev/null
"""
