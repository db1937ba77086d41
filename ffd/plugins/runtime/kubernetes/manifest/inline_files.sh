# shellcheck shell=sh
# The functions that write a task's `files` on a volume. inline_files.py has the rules.
#
# `share PATH CONTENT COPY HINT [ITEM KEPT ATTEMPT]` writes a file on a volume. ATTEMPT is `forgotten_count`, a
# dot and the attempt's number, and KEPT is that count if the attempt may resume from the file. Other pods may be
# writing the same content at the same time, so `put` is atomic, and the file is written before its copy but read after
# it. The dot after a file's content protects final newlines.

put() (
  temp=$1.$FFD_WORKFLOW.$FFD_TASK.$FFD_ITEM.$FFD_RANK
  mkdir -p "${1%/*}" && printf %s "$2" >"$temp" && mv -f "$temp" "$1"
)

may_replace() {
  [ -f "$1" ] && [ ! -h "$1" ] && [ -n "$3" ] || return 1
  case $given in "$me") return 1 ;; "$5".*) return 0 ;; *) return 1 ;; esac
}

share() (
  # Python would reuse the bytecode of an earlier version with the same size that was written in the same second.
  case $1 in *.py) [ ! -f "$1" ] || [ "$(cat "$1" && echo .)" = "$2." ] || sleep 1 || : ;; esac
  me=${5-}.${7-}
  present=-
  if [ -e "$1" ] || [ -h "$1" ]; then
    written=$(cat "$3" 2>/dev/null && echo .) || written=-
    given=$(cat "$3.attempt" 2>/dev/null) || given=-
    present=$(cat "$1" && echo .)
    if [ "$present" != "$2." ] && [ "$present" != "$written" ]; then
      [ "${given%.*}" != "${5-}.${6-}" ] || return 0
      backup=${3%/*/*}/replaced/$me/${1#./}
      may_replace "$@" && mkdir -p "${backup%/*}" && { [ -e "$backup" ] || cp -p "$1" "$backup"; } ||
        { echo "files: $PWD/${1#./} already exists with different content; $4" >&2; exit 1; }
      echo "ffd: $PWD/${1#./} was changed during an earlier attempt; moved it to $backup" >&2
    fi
  fi
  [ "$present" = "$2." ] || { put "$1" "$2"; [ -z "$3" ] || put "$3" "$2" 2>/dev/null || :; }
  [ -z "$3" ] || put "$3.attempt" "$me" 2>/dev/null || :
)
