# shellcheck shell=sh
# Delete the directories of runs from a claim (see claim_cleaner.py).
#
# The arguments are the claim's path, the patterns of the names to delete, and the runs' IDs. The termination message
# lists the runs that have no files left. Empty directories do not count: the kubelet creates them as root, so they
# cannot be deleted from a volume with the sticky bit. Only directories are made writable, because files may have other
# hard links.

root=$1
patterns=$2
shift 2
cd "$root" || exit
for id; do
  is_done=1
  if [ ! -L "$id" ] && [ -d "$id" ]; then
    if cd "./$id" && ls >/dev/null; then
      for name in $patterns; do
        [ -d "$name" ] && [ ! -L "$name" ] || continue
        rm -rf "./$name" && continue
        find "./$name" -type d ! -perm -700 -exec chmod u+rwx {} ';'
        rm -rf "./$name" && continue
        left=$(find "./$name" ! -type d) && [ -z "$left" ] || is_done=
      done
    else
      is_done=
    fi
    cd "$root" || exit
    rmdir "./$id" 2>/dev/null
  fi
  [ -z "$is_done" ] || echo "$id" >>/dev/termination-log
done
