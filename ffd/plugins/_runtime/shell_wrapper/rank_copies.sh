# shellcheck shell=sh
# Merge the copies of an artifact that the replicas of a gang write in their private directories, such as the shards of
# a model. Rank 0's copy gets every file that it lacks, from the lowest rank that has it.
#
# * `offer_copy NAME PATH ROOT OFFER` links a replica's artifact to the path OFFER after its program has succeeded.
#   It does nothing unless PATH is in a private directory, which means below ROOT.
# * `list_initial PATH` prints what rank 0 has before its program starts, such as files of the code snapshot.
# * `merge_copies NAME PATH OFFERS COUNT INITIAL` moves the offers of the other ranks, OFFERS/RANK/NAME, to PATH. It
#   leaves out the entries in the file INITIAL, because rank 0 lacks them only if its program has removed them.

offer_copy() (
  if [ -d "$2" ]; then
    place=$2; source=$2/.; links=-P
  elif [ -f "$2" ]; then
    place=${2%/*}; source=$2; links=-L
  else
    return 0
  fi
  case $(cd "$place" && pwd -P) in "$(cd "$3" && pwd -P)"/*) ;; *) return 0 ;; esac
  mkdir -p "${4%/*}" && cp -Rl "$links" "$source" "$4" 2>/dev/null && return 0
  { rm -rf "$4" && cp -Rp "$links" "$source" "$4"; } || tell "$1" unsummed - "$2"
)

list_initial() { find -H "$1" 2>/dev/null || :; }

move_missing() {
  if [ ! -e "$2" ] && [ ! -L "$2" ]; then
    grep -Fxq -e "$2" "$initial" || { mkdir -p "${2%/*}" && mv "$1" "$2"; }
  elif [ -d "$1" ] && [ ! -L "$1" ] && [ -d "$2" ]; then
    for entry in "$1"/* "$1"/.[!.]* "$1"/..?*; do
      [ -e "$entry" ] || [ -L "$entry" ] || continue
      move_missing "$entry" "${2%/}/${entry##*/}" || return
    done
  fi
}

merge_copies() (
  initial=$5; rank=1
  while [ "$rank" -lt "$4" ]; do
    [ ! -e "$3/$rank/$1" ] || move_missing "$3/$rank/$1" "$2" || tell "$1" unsummed - "$2"
    rank=$((rank + 1))
  done
)
