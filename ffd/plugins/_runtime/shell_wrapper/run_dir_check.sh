# shellcheck shell=sh
# Warn of the first file in the run directories of other copies (see run_dir_check.py).
#
# Arguments: the rank that checks, the path from $FFD_RUN_DIR to the run's top directory, "report" or "log", and then two
# for each directory: its pattern, and the patterns of the names to skip in it, separated by spaces.

set +eu
[ "$FFD_RANK" = "$1" ] && cd "$FFD_RUN_DIR$2" || exit
destination=$3
shift 3

list_files() {
  directory=$1 skipped=$2
  set -f -- -name '.ffd*'
  for name in $skipped; do set -- "$@" -o -name "$name"; done
  set +f
  # shellcheck disable=SC2086 # a pattern that is made of task names
  find ./$directory -mindepth 1 \( "$@" \) -prune -o ! -type d -print
}

file=$(while [ $# -gt 0 ]; do list_files "$1" "$2"; shift 2; done | head -n 1)
[ -n "$file" ] || exit
file=${file#./}

# The report goes to the log instead if it could take a pod's outputs over their limit.
if [ "$destination" = report ]; then
  size=$(wc -c <"$FFD_OUTPUT")
  [ $((${size:-0} + 150)) -lt "${FFD_OUTPUT_BYTES:-1000000000}" ] &&
    printf '\nFFD_ARTIFACT_run_dir=+apart - %.100s\n' "$file" >>"$FFD_OUTPUT" && exit
fi
# shellcheck disable=SC2182 # the constant has a %s
printf __LOG_FORMAT__ "$file"
