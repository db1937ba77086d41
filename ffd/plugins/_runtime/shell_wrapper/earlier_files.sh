# shellcheck shell=sh
# shellcheck disable=SC2016 # the programs of `with_entries` are for awk
# shellcheck disable=SC2030,SC2031 # each of the two main functions sets its own variables
# Move aside the files that a task created in a directory artifact in an earlier run with other work.
#
#     run 1    `open_directory` lists what is there already, such as .gitkeep. The program writes four shards.
#              `close_directory` records them as created.
#     run 2    has other work, so `open_directory` moves the shards to ../.ffd/earlier. The program writes two.
#
# Nothing is deleted, and a file stays unless the task created it and nobody has changed it since. If the task changes a
# file that it did not create, that file may describe the others, so none is recorded. If the program then writes
# nothing, it presumably keeps its state elsewhere, and the files are put back.
#
# Work also differs if a file that the task used has another version. A file that changes while the task runs may be its
# output, so its version is not recorded.
#
# A *mention* is a path in the directory that the command names, after a tag for its context. `--out s/a` is an output
# if the path was missing when the task first had that mention. Any other existing path is an input, and nothing moves.
#
# The first replica or item of a run to arrive opens the directory, and the others wait for it. Both functions take
# RECORDS PATH and the words of `ArtifactDirectory.arguments`. They need only this file, and do nothing on a system
# without awk or `stat -c`.

physical_path() {
  case $1 in /?*) ;; *) return 0 ;; esac
  if [ -d "$1" ]; then (cd "$1" && pwd -P); else printf '%s/%s\n' "$(physical_path "${1%/*}")" "${1##*/}"; fi
}

directory_entries() {
  [ ! -d "$real" ] || (
    cd "$parent" && export TZ=UTC0 && find "./${real##*/}" -name '*[[:cntrl:]]*' -prune \
      -o -type d -exec stat -c '%i d|%n' {} + -o -exec stat -c '%i %s %y|%n' {} +
  )
}

# Run the awk program $3 on each line of $2, with its path in `name`. The lines and paths of $1 are in `has` and `names`.
with_entries() {
  printf '%s\n-\n%s\n' "$1" "$2" | LC_ALL=C awk '
    $0 == "" { next }
    $0 == "-" { second = 1; next }
    { name = substr($0, index($0, "|") + 1); is_file = $0 !~ /^[0-9]+ d\|/ }
    !second { has[$0]; names[name]; next }
    '"$3"
}

# Print the outermost paths in $2 below which all entries are in $1.
whole_trees() {
  with_entries "$1" "$2" '
    { all[name] }
    !($0 in has) { do blocked[name]; while (sub("/[^/]*$", "", name)) }
    END {
      blocked["."]
      for (name in all) { up = name; sub("/[^/]*$", "", up); if (!(name in blocked) && up in blocked) print name }
    }' | LC_ALL=C sort
}

move_trees() {
  from=$1; to=$2; up=; set --
  while IFS= read -r name || [ $# -gt 0 ]; do
    if [ $# -gt 0 ] && { [ "${name%/*}" != "$up" ] || [ $# -ge 500 ]; }; then
      mkdir -p "$to/$up" && mv -n "$@" "$to/$up/"; set --
    fi
    up=${name%/*}
    [ -z "$name" ] || set -- "$@" "$from/$name"
  done
}

find_directory() {
  real=$(physical_path "$2"); parent=${real%/*}/; created=$1/$3.created; opened=$1/$3.open; lock=$1/$3.lock
  given=$1/$3.given; used=$1/$3.used
  [ -n "$1" ] && [ -n "$real" ] && mkdir -p "$1" && [ -w "$1" ] && command -v awk >/dev/null || return 1
  for inner in "$1" "$PWD" "${FFD_CHECKPOINT_DIR-}"; do
    case $(physical_path "$inner")/ in "$real"/*) return 1 ;; esac
  done
  [ ! -d "${FFD_CHECKPOINT_DIR-}" ] || case $real in "$(physical_path "$FFD_CHECKPOINT_DIR")"/*) return 1 ;; esac
}

# After a minute, the holder has presumably been killed.
lock_directory() {
  ticks=0
  until mkdir "$lock" || [ "$ticks" -ge 600 ]; do sleep 0.1 || sleep 1; ticks=$((ticks + 1)); done
  trap 'rmdir "$lock"' EXIT
}

is_open() { [ -r "$opened" ] && read -r by aside outputs <"$opened" && [ "$by" = "$1" ]; }
is_output() { case " $outputs " in *" ${1%%/*} "*) ;; *) [ ! -e "$real/${1#*/}" ] ;; esac; }
write_record() { printf '%s\n%s\n%s\n' "$2" "$real" "$3" >"$1.new" && mv -f "$1.new" "$1"; }

# Replace the path in each line of `ArtifactDirectory.versions` with the file's status.
with_statuses() {
  printf '%s\n' "$1" | while read -r tag version file; do
    [ -z "$file" ] || file=$(TZ=UTC0 stat -L -c '%i %s %y' "$file") || continue
    printf '%s %s %s\n' "$tag" "$version" "$file"
  done
}

has_other_versions() {
  [ -n "$1" ] && [ -n "$(with_entries "" "$(sed 1,2d "$used")
+
$1" '$0 == "+" { is_new = 1 } !is_new { was[$1] = $2 "" } is_new && $1 in was && was[$1] != $2 ""')" ]
}

open_directory() (
  find_directory "$@" && ! is_open "$5" || exit 0
  lock_directory
  ! is_open "$5" || exit 0
  work=; by=; handle=; outputs=; old=; aside=-; now=$(directory_entries)
  [ ! -r "$created" ] || { read -r work by handle outputs; read -r _; old=$(cat); } <"$created"
  ! has_other_versions "$7" || work=
  [ -z "$7" ] || write_record "$given" - "$(with_statuses "$7")"
  path=$2; opening=$5; [ "$work" != "$4" ] && [ "${by%.*}" != "${5%.*}" ] && mode=$6 || mode=keep
  shift 7
  for mention; do is_output "$mention" || mode=keep; done
  if [ "$mode" != keep ]; then
    trees=$(whole_trees "$old" "$now"); earlier=$parent.ffd/earlier
    if [ -n "$trees" ] && mkdir -p "$earlier" && [ "$(stat -c %d "$earlier")" = "$(stat -c %d "$real")" ] &&
      made=$(mktemp -d "$earlier/$handle-XXXXXX"); then
      aside=$made
      [ -e "$earlier/.gitignore" ] || echo '*' >"$earlier/.gitignore"
      printf 'ffd: moved the files that %s wrote in %s to %s; delete them when you no longer need them\n' \
        "$handle" "$path" "$aside"
      printf '%s\n' "$trees" | move_trees "$parent" "$aside"
    fi
  fi
  outputs=$(for mention; do ! is_output "$mention" || printf '%s ' "${mention%%/*}"; done)
  write_record "$opened" "$opening ${aside##*/} $outputs" "$(with_entries "$old" "$now" '!($0 in has)')"
) 2>/dev/null

put_back() {
  with_entries "$others" "$now" '!($0 in has) { print name }' | LC_ALL=C sort -r |
    while IFS= read -r name; do rmdir "$parent$name"; done
  old=$(sed 1,2d "$created")
  whole_trees "$old" "$(parent=$1/; real=$1/${real##*/}; directory_entries)" | move_trees "$1" "$parent"
  find "$1" -depth -type d -exec rmdir {} +
  printf 'ffd: the task wrote nothing in %s, so the earlier files were put back\n' "$real"
}

# Succeed only if the earlier files were put back.
close_directory() (
  find_directory "$@" && is_open "$5" && [ "$(sed -n 2p "$opened")" = "$real" ] || exit 1
  lock_directory
  others=$(sed 1,2d "$opened"); now=$(directory_entries)
  if [ "$aside" != - ] && [ "$6" = alone ] && [ -z "$(with_entries "$others" "$now" 'is_file && !($0 in has)')" ]; then
    put_back "$parent.ffd/earlier/$aside"; rm -f "$opened"; exit 0
  fi
  if [ -n "$(with_entries "$others" "$now" 'is_file && name in names && !($0 in has)')" ]; then
    rm -f "$created"
  else
    if [ -n "$7" ]; then
      write_record "$used" - "$(with_entries "$(sed 1,2d "$given")" "$(with_statuses "$7")" '$0 in has')"
    else
      rm -f "$used"
    fi
    write_record "$created" "$4 $5 $FFD_RUN $outputs" "$(with_entries "$others" "$now" '!(name in names)')"
  fi
  exit 1
) 2>/dev/null
