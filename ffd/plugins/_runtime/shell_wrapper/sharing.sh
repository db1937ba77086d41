# shellcheck shell=sh
# Register a directory that several items of a task may fill together.
#
# Each item marks its end and counts the marks before it computes the checksum. The item with the highest count has
# therefore seen the finished directory, and readers get its checksum. The others may see files come and go.
#
# `compare_items` keeps the checksums of the files that changed while the item ran. Nothing says which process wrote a
# file, so it reports that items overwrite each other only if
#
# * a file has changed that was complete, because no other item was running when its item ended,
# * none of the files of the item that ended last has survived, or
# * the directory has fewer files than there are items that wrote any.
#
# That misses some overwrites by items that run at the same time, so those get a warning. An
# item that runs again may overwrite its own files: `note_start` deletes what its earlier attempt recorded.

count() { if [ -e "$1" ]; then echo $#; else echo 0; fi; }

unless_age() {
  printf '%s\n' "$1" | while IFS= read -r line; do
    [ -z "$line" ] || test "$2/${line#*  }" "$4" "$3" || printf '%s\n' "$line"
  done
}

note_start() {
  # shellcheck disable=SC2154 # from `find_group`
  rm -f "$me.done" "$me.wrote" "$me.alone"
  [ ! -e "$group/last.by" ] || [ "$(cat "$group/last.by")" != "$me" ] || rm -f "$group/last"
  echo >"$me.began"
  [ "$(count "$group"/*.began)" -le $(($(count "$group"/*.done) + 1)) ] || true >"$group/overlap"
}

compare_items() {
  # shellcheck disable=SC2154 # from `measure`
  lost=$(without "$complete" "$(common "$complete" "$list")"); kept=$(common "$last" "$list")
  [ -n "$lost" ] || [ -n "$(unless_age "$kept" "$2" "$group/last" -nt)" ] || lost=$(without "$last" "$kept")
  wrote=$(unless_age "$list" "$2" "$me.began" -ot)
  if [ -n "$wrote" ]; then
    printf '%s\n' "$wrote" >"$me.last"; mv -f "$me.last" "$group/last"; printf '%s\n' "$me" >"$group/last.by"
    if [ "$(count "$group"/*.open)" -le "$ended" ]; then
      printf '%s\n' "$wrote" >"$me.new"; mv -f "$me.new" "$me.alone"
      # shellcheck disable=SC2046 # some versions of wc pad the number
      [ "$(count "$group"/*.wrote)" -le $(printf '%s\n' "$list" | wc -l) ] || lost=$wrote
    fi
  fi
  lost=${lost%%"$ffd_newline"*}
} 2>/dev/null

# shellcheck disable=SC2034 # `ffd_lenient` is for `measure`
register_shared() {
  find_group "$2" "$4"
  [ ! -f "$2" ] || [ -z "$group" ] || [ "$(count "$group"/*.open)" -le 1 ] || tell "$1" +clash - "$2"
  [ -d "$2" ] && [ -n "$group" ] && [ -w "$group" ] || { register "$@"; return; }
  { complete=$(cat "$group"/*.alone | LC_ALL=C sort -u); last=$(cat "$group/last"); } 2>/dev/null
  [ -z "$(find -L "$2" -type f -newer "$me.began" 2>/dev/null | head -n 1)" ] || true >"$me.wrote"
  true >"$me.$FFD_ATTEMPT.ended"; true >"$me.done"
  ticket=$(count "$group"/*.ended); ended=$(count "$group"/*.done); started=$(count "$group"/*.open); lost=
  ffd_lenient=1
  [ "$started" = 1 ] || set -- "$1" "$2" ''
  register "$@"; ffd_lenient=
  # shellcheck disable=SC2154 # from artifact_shell.sh
  [ "$sum" != - ] || [ "$ffd_sha" = 'echo -' ] || [ "$(count "$group"/*.open)" -gt "$ended" ] ||
    tell "$1" unsummed - "$2"
  [ "$(count "$group"/*.open)" = 1 ] || tell "$1" +shared "$ticket" -
  [ ! -e "$group/overlap" ] || tell "$1" +together - "$2"
  [ "$sum" = - ] || compare_items "$1" "$2"
  [ -z "$lost" ] || tell "$1" overwritten - "$2/${lost#*  ./}"
}
