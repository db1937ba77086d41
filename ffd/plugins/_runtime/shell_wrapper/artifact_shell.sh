# shellcheck shell=sh
# The basic functions of the artifact wrapper (see artifact_shell.py).
#
# * `tell` appends an artifact line to $FFD_OUTPUT, and exits if the line reports an error.
# * `place` exports the artifact's absolute path for the program.
# * `each` runs a command on every file of an artifact.
# * `go_on` prints a line every `ffd_pause` seconds, so that `timeout.idle` does not expire during a slow checksum.
# * `save` writes a record atomically. Records only save time, so a read-only volume is not an error.
# * `measure` sets `size`, `sum` and a directory's file `list`, using the records described in `checksums`.
#   If a file cannot be read, it fails the task, or sets `sum` to "-" if `ffd_lenient` is set.
# * `matches` tests whether an input artifact has the expected content. Readers often add files to a directory, such as
#   caches. The first reader therefore saves the file list, and later ones accept additions to that list.
# * `check` fails the task unless the input matches.
# * `prepare` prints the fingerprint of whatever is already at an artifact's path, and withdraws that permission.
# * `await_ranks` waits until the gang's other replicas have finished. It gives up on one that it cannot see starting,
#   because the directory may not be shared between nodes after all.
# * `list_beside` prints the first entries of the nearest existing directory above an absolute path.
# * `register` records the artifact's size and checksum, and sets `is_old` if the program did not touch it. A resumed
#   attempt may find it finished in its checkpoint directory (`is_checkpoint`, from leftovers.sh).

# The same trap as `launch.SHELL_WAITS`.
trap 'trap - TERM; kill -TERM $$' TERM
ffd_newline='
'

tell() {
  printf '\nFFD_ARTIFACT_%s=%s %s %s\n' "$@" >>"$FFD_OUTPUT" || exit 1
  case $2 in [a-z]*) exit 1 ;; esac
}

place() {
  case $2 in /* | *://*) set -- "$1" "$2" ;; *) set -- "$1" "$PWD/$2" ;; esac
  case $2 in *"$ffd_newline"*) tell "$1" broken - "${2%%"$ffd_newline"*}" ;; esac
  kept "$2" || tell "$1" passing - "$2"
  export "FFD_ARTIFACT_$1=$2"
}

total() {
  bytes=0
  # shellcheck disable=SC2034 # the columns of `ls -l`
  while read -r mode links user group size rest; do
    case $size in '' | *[!0-9]*) ;; *) bytes=$((bytes + size)) ;; esac
  done
  echo "$bytes"
}

each() {
  at=$1
  shift
  if [ -d "$at" ]; then cd "$at" && find -L . -type f -exec "$@" {} +; else "$@" "$at"; fi
}

go_on() {
  exec >&2
  while sleep "$ffd_pause" >/dev/null 2>&1 3>&- 4>&- 9>&- && kill -0 $$ 2>/dev/null; do
    echo "ffd: still computing the checksum of artifact $1"
  done
}

digest() { printf %s "${1:+$1$ffd_newline}" | $ffd_sha; }

find_record() {
  records=; record=
  records_of "$1"
  [ -z "$records" ] || [ "$ffd_sha" = 'echo -' ] ||
    { record=$(printf %s "$1" | $ffd_sha); record=$records/${record%% *}; }
}

save() {
  temp=$1.${FFD_WORKFLOW-}.${FFD_TASK-}.${FFD_ITEM-}.$FFD_RANK
  { mkdir -p "$records" && printf '%s\n%s\n%s' "$2" "$3" "${list:+$list$ffd_newline}" >"$temp" && mv -f "$temp" "$1"; }
} 2>/dev/null

measure() {
  size=$(each "$2" ls -lnL | total); stamp=; record=; list=
  [ -f "$2" ] && [ "$size" -lt 1048576 ] || find_record "$2"
  [ -z "$record" ] || [ "$size" -lt 1048576 ] || stamp=$(fingerprint "$2" 2>/dev/null)
  if [ -n "$stamp" ] && [ -r "$record" ]; then
    { read -r known sum; read -r rest; list=$(cat); } <"$record"
    [ "$known" != "$stamp" ] || return 0
  fi
  [ -z "$ffd_pause" ] || printer=$(go_on "$1" & echo $!)
  [ "$size" -lt 1000000000 ] || echo "ffd: computing the checksum of artifact $1 ($size bytes)"
  if [ -f "$2" ]; then
    list=; sum=$($ffd_sha <"$2")
  else
    # shellcheck disable=SC2086 # $ffd_sha may have arguments
    list=$({ each "$2" $ffd_sha || echo '~failed'; } | LC_ALL=C sort); sum=$(digest "$list")
  fi
  [ -z "$ffd_pause" ] || kill -KILL "$printer"
  case $list in *"$ffd_newline~failed" | '~failed') sum= ;; esac
  [ -n "$sum" ] || [ -z "${ffd_lenient-}" ] || { sum=-; return 0; }
  [ -n "$sum" ] || tell "$1" "${ffd_unread:-unread}" - "$2"
  sum=${sum%% *}
  [ -z "$stamp" ] || save "$record" "$stamp $sum" "$2"
}

matches() {
  measure "$1" "$4"
  if [ "$sum" = "$3" ] || { [ "$size" = "$2" ] && { [ "$sum" = - ] || [ "$3" = - ]; }; }; then
    [ -f "$4" ] || [ -z "$record" ] || save "$record.read" "$3" "$4"
    return 0
  fi
  if [ -d "$4" ] && [ -r "$record.read" ] && { read -r known; read -r rest; old=$(cat); } <"$record.read"; then
    both=$(printf %s "${old:+$old$ffd_newline}$list" | LC_ALL=C sort -u)
    if [ "$known" = "$3" ] && [ "$both" = "$list" ]; then
      echo "ffd: files were added to the input artifact $4 after another task started to read it"
      return 0
    fi
  fi
  return 1
}

check() {
  [ -f "$4" ] || [ -d "$4" ] || tell "$1" lost - "$4"
  matches "$@" || tell "$1" changed - "$4"
}

prepare() {
  [ -e "$1" ] || return 0
  fingerprint "$1" 2>/dev/null
  [ -f "$1" ] || { find_record "$1"; [ -z "$record" ] || rm -f "$record.read" 2>/dev/null; }
}

await_ranks() {
  rank=1; ticks=0
  while [ "$rank" -lt "$2" ]; do
    if [ -e "$1/$rank.done" ] || { [ "$ticks" -ge 3000 ] && [ ! -e "$1/$rank.started" ]; }; then
      rank=$((rank + 1))
    else
      sleep 0.1 2>/dev/null || sleep 1; ticks=$((ticks + 1))
    fi
  done
  rm -rf "$1"
}

list_beside() (
  while set -- "${1%/*}"; [ ! -d "$1/" ]; do :; done
  cd "$1/" || return
  printf 'ffd: %s/ has:' "$1"
  count=0
  for entry in *; do
    [ -e "$entry" ] && [ $((count += 1)) -le 20 ] && printf ' %s' "$entry"
  done
  echo
)

register() {
  case $2 in *://*) tell "$1" - - "$2"; return ;; esac
  [ -f "$2" ] || [ -d "$2" ] || { list_beside "$2" >&2; tell "$1" missing - "$2"; }
  is_old=; ffd_unread=unsummed; measure "$1" "$2"
  # shellcheck disable=SC2034 # for earlier_runs.sh
  [ -z "$3" ] || [ "$3" != "$(fingerprint "$2" 2>/dev/null)" ] ||
    { [ "${FFD_ATTEMPT-1}" != 1 ] && is_checkpoint "$2"; } ||
    case $2 in *.checkpoint*-kept/* | */.ffd-kept-*/*) ;; *) is_old=1 ;; esac
  tell "$1" "$size" "$sum" "$2"
}

ffd_sha='echo -'
if command -v sha256sum; then ffd_sha=sha256sum; elif command -v shasum; then ffd_sha='shasum -a 256'; fi >/dev/null
