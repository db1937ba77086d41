# shellcheck shell=sh
# Notice that an artifact still has files from an attempt that did not succeed, in this or an earlier workflow.
#
#     attempt 1    `begin` lists the files at the path in the record `.open`. The program writes rows.txt and fails.
#     attempt 2    `begin` finds that record, and prints rows.txt, which is not in it. The program appends to the file.
#                  `finish` finds the same file, by inode and birth time, and reports it.
#
# The record is removed after a success, unless a leftover is still untouched and could become a result again. Files in
# the checkpoint directory are left behind on purpose. A gang's record lists no files, because other ranks may already
# be writing, and they create it with `join_in` in case rank 0 never starts. Items that may share the path also keep a
# record each, so that they do not suspect each other.
#
# `watch_leftovers` starts `ffd._runner.artifacts.truncations`, if the runtime has it. `finish` then ignores the files
# that the program has emptied, as with `>`.

files_of() {
  [ ! -e "$1" ] || (export TZ=UTC0; each "$1" stat -L -c '%i %w %n|%s %z' || each "$1" ls -iL) | LC_ALL=C sort
}

common() { printf '%s\n%s\n' "$1" "$2" | LC_ALL=C sort | uniq -d; }
without() { printf '%s\n%s\n%s\n' "$1" "$2" "$2" | LC_ALL=C sort | uniq -u; }
identities() { printf '%s\n' "$1" | sed 's/|[^|]*$//'; }

is_checkpoint() {
  [ -d "${FFD_CHECKPOINT_DIR-}" ] && saved=$(cd "$FFD_CHECKPOINT_DIR" && pwd -P)/ || return 1
  if [ -d "$1" ]; then real=$(cd "$1" && pwd -P)/; else real=$(cd "${1%/*}/" && pwd -P)/${1##*/}/; fi
  case $real in "$saved"*) return 0 ;; esac
  case $saved in "$real"*) ;; *) return 1 ;; esac
}

find_group() {
  find_record "$1"; group=
  [ -z "$2" ] || [ -z "$record" ] || group=${ffd_items:-$records/items/$FFD_WORKFLOW}/$2.${record##*/}
  me=$group/${FFD_TASK-}.${FFD_ITEM-}
}

label() { echo "${FFD_RUN-}/${FFD_TASK-}[${FFD_ITEM-}]#${FFD_ATTEMPT-}"; }

join_in() (
  find_record "$1"; list=
  [ -z "$record" ] || [ -e "$record.open" ] || save "$record.open" "$(label)" "$1"
)

begin() {
  find_group "$1" "$2"; [ -n "$record" ] || return 0
  list=$(files_of "$1"); left=; opened=$record.open; label=$(label)
  [ -z "$group" ] || [ ! -r "$me.open" ] || opened=$me.open
  if [ -r "$opened" ] && { read -r owner; read -r rest; old=$(cat); } <"$opened"; then
    case ${group:+$opened.$owner} in "$record.open.${FFD_RUN-}/"*) ;; *) left=$(without "$list" "$old") ;; esac
  fi
  [ -z "$3" ] || { list=; [ "${owner-}" != "$label" ] || left=; }
  if [ -n "$left" ]; then printf '%s\n' "$owner" "$left"; else save "$record.open" "$label" "$1"; fi
  [ -z "$group" ] || [ -r "$me.open" ] || { mkdir -p "$group"; save "$me.open" "$label" "$1"; }
  [ -z "$group" ] || note_start
} 2>/dev/null

watch_leftovers() {
  [ -z "$3" ] || is_checkpoint "$2" || printf '%s\n' "$3" | sed 1d | truncations "$2" "$FFD_OUTPUT.$1"
} 2>/dev/null

not_emptied() {
  ticks=0
  while [ ! -e "$2" ] && [ "$ticks" -lt 200 ] && [ -n "$1" ] && kill -USR1 "$1"; do
    sleep 0.05; ticks=$((ticks + 1))
  done
  if [ -s "$2" ]; then grep -av -f "$2"; else cat; fi
  rm -f "$2"
}

finish() {
  find_record "$2"; owner=${3%%"$ffd_newline"*}; left=${3#*"$ffd_newline"}
  if [ -n "$3" ] && ! is_checkpoint "$2"; then
    left=$(printf '%s\n' "$left" | not_emptied "$5" "$FFD_OUTPUT.$1")
    now=$(files_of "$2"); untouched=$(common "$now" "$left")
    [ -z "$(common "$(identities "$now")" "$(identities "$left")")" ] || tell "$1" +left "$owner" "$2"
    list=$(without "$now" "$untouched")
    [ -z "$untouched" ] || [ -n "$4" ] || { save "$record.open" "$owner" "$2"; return; }
  fi
  [ -z "$record" ] || rm -f "$record.open"
} 2>/dev/null
