# shellcheck shell=sh
# Notice that an input has changed while the program ran (see `ffd.core.workflow.files.artifact_changes`).
#
# * `watch` verifies an input like `check`, and prints it to descriptor 3 if it is intact. A directory that the task
#   only mentions need not be intact. A dot ends the line, because `read` would drop a path's trailing spaces.
# * `report_changes` reads those lines. It ignores the paths in its arguments, which are the task's own artifacts.

watch() { check "$@"; printf '%s.\n' "$*" >&3; }

watch_mentioned() {
  [ ! -f "$4" ] || { watch "$@"; return; }
  if [ -d "$4" ] && (ffd_lenient=1; matches "$@") >/dev/null; then printf '%s.\n' "$*" >&3; fi
}

report_changes() (
  # shellcheck disable=SC2034 # for `measure`
  ffd_lenient=1
  # shellcheck disable=SC2154 # from artifacts.py and `measure`
  printf '%s\n' "$ffd_inputs" | while read -r name bytes expected input; do
    input=${input%.}
    for own; do [ "$own" != "$input" ] || continue 2; done
    [ -e "$input" ] || continue
    matches "$name" "$bytes" "$expected" "$input" >/dev/null || tell "$name" +changed "$size:$sum" "$input"
  done
)
