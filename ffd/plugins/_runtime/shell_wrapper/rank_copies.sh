# shellcheck shell=sh
# Merge the copies of an artifact that the replicas of a gang write in their private directories, such as the shards of
# a model. Rank 0's copy gets every file that it lacks, from the lowest rank that has it.
#
# * `offer_copy NAME PATH ROOT OFFER` links a replica's artifact to the path OFFER after its program has succeeded.
#   It does nothing unless PATH is in a private directory, which means below ROOT.
# * `list_initial PATH` prints what rank 0 has before its program starts, such as files of the code snapshot.
# * `note_start OFFERS RANK` records when a replica's program starts.
# * `merge_copies NAME PATH OFFERS COUNT INITIAL` moves the offers of the other ranks, OFFERS/RANK/NAME, to PATH. It
#   leaves out the entries in the file INITIAL, because rank 0 lacks them only if its program has removed them.
#   If a rank has written a file that differs from the one at PATH, the result gets a doubt. That file stays in the
#   rank's directory, which the log names.

offer_copy() (
  if [ -d "$2" ]; then
    place=$2; source=$2/.; links=-P
  elif [ -f "$2" ]; then
    place=${2%/*}; source=$2; links=-L
  else
    return 0
  fi
  case $(cd "$place" && pwd -P) in "$(cd "$3" && pwd -P)"/*) ;; *) return 0 ;; esac
  mkdir -p "${4%/*}" && printf '%s\n' "$2" >"$4.origin"
  cp -Rl "$links" "$source" "$4" 2>/dev/null && return 0
  { rm -rf "$4" && cp -Rp "$links" "$source" "$4"; } || tell "$1" unsummed - "$2"
)

list_initial() { find -H "$1" 2>/dev/null || :; }

note_start() { { mkdir -p "$1/$2" && true >"$1/$2.start"; } 2>/dev/null || :; }

# Test whether the current rank's program has written the file $1, and that differs from $2.
conflicts() {
  # This passes over the snapshot's files without starting a process.
  [ ! "$offers/$rank.start" -nt "$1" ] || return 1
  if [ -L "$1" ] && [ -L "$2" ]; then
    [ "$(readlink "$1")" != "$(readlink "$2")" ] || return 1
  elif [ -f "$1" ] && [ -f "$2" ]; then
    ! cmp -s "$1" "$2" || return 1
  fi
  ! grep -Fxq -e "$2" "$initial" || [ "$(find "$1" -prune -newer "$offers/$rank.start")" ]
}

note_conflict() {
  original=$(cat "$offer.origin")${1#"$offer"}
  printf 'ffd: artifact %s lacks the different file of rank %s: %s\n' "$name" "$rank" "$original" >&2
  # shellcheck disable=SC2154 # from artifact_shell.sh
  [ -n "$has_told" ] || tell "$name" +unmerged "$rank" "${original%%"$ffd_newline"*}"
  has_told=1
}

move_missing() {
  if [ ! -e "$2" ] && [ ! -L "$2" ]; then
    grep -Fxq -e "$2" "$initial" || { mkdir -p "${2%/*}" && mv "$1" "$2"; }
  elif [ -d "$1" ] && [ ! -L "$1" ] && [ -d "$2" ]; then
    for entry in "$1"/* "$1"/.[!.]* "$1"/..?*; do
      [ -e "$entry" ] || [ -L "$entry" ] || continue
      move_missing "$entry" "${2%/}/${entry##*/}" || return
    done
  elif conflicts "$1" "$2"; then
    note_conflict "$1"
  fi
}

merge_copies() (
  name=$1; offers=$3; initial=$5; rank=1; has_told=
  # shellcheck disable=SC2154 # from artifacts.py
  [ -z "$ffd_pause" ] || { printer=$(go_on "$1" & echo $!); trap 'kill -KILL "$printer"' EXIT; }
  while [ "$rank" -lt "$4" ]; do
    offer=$3/$rank/$1
    [ ! -e "$offer" ] || move_missing "$offer" "$2" || tell "$1" unsummed - "$2"
    rank=$((rank + 1))
  done
)
