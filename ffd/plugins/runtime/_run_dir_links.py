"""Pass files between $FFD_RUN_DIR and the directories of sub-workflows, as `core.workflow._run_dir_exchange` decides.

A shell does this before the task's program starts. Several tasks may do it at the same time.
"""

from __future__ import annotations

import shlex

from ffd.core.effects import Launch

# `collect STEM...` makes a hard link in the current directory to each file of the copies STEM and STEM_<number>, unless
# two copies have different files of that name or the directory has its own. `.ffd-links` lists the links by inode, so
# that they can be replaced after a retry, or removed when their name turns out to collide.
#
# `inherit PATTERN...` copies the parent's entries that the current directory lacks. It does not link them, because a
# copy of the sub-workflow may change them. Of a directory that the copy writes to, it creates only the subdirectories.
FUNCTIONS = r"""
is_link() { [ -f .ffd-links ] && grep -qxF -e "$(ls -di "$1")" .ffd-links; }
publish() {
  [ -n "$1" ] && ! is_written "${1%%/*}" || return 0
  if [ -z "$2" ]; then
    ! is_link "./$1" || rm -f "./$1"
    [ -e "$1" ] || printf 'ffd: %s is not in $FFD_RUN_DIR, because it differs between sub-workflows; see %s\n' "$1" "$3"
  elif ! [ "$1" -ef "$2" ] && { [ ! -e "$1" ] || is_link "./$1"; }; then
    case $1 in */*) mkdir -p "./${1%/*}" ;; esac
    ls -di "$2" | sed "s| ${2%%/*}/| ./|" >>.ffd-links
    [ ! -e "$1" ] || rm -f "./$1"
    ln "$2" "./$1" || [ -e "$1" ] || cp -p "$2" "./$1" || printf 'ffd: cannot link %s into $FFD_RUN_DIR\n' "$2"
  fi
}
collect() {
  for stem; do
    for copy in "$stem" "$stem"_[0-9]*; do
      case ${copy#"$stem"} in _*[!0-9]*) continue ;; esac
      [ ! -d "$copy" ] || find "$copy" -name '.ffd*' -prune -o ! -type d -print
    done
  done | LC_ALL=C sort -t / -k 2 | {
    name=; same=; first=
    while IFS= read -r file; do
      [ -f "$file" ] || continue
      if [ "${file#*/}" != "$name" ]; then
        publish "$name" "$same" "$first"; name=${file#*/}; same=$file; first=$file
      elif [ -n "$same" ] && ! cmp -s "$same" "$file"; then
        same=
      fi
    done
    publish "$name" "$same" "$first"
  } | sed -n 1,10p
}
inherit() {
  for entry; do
    name=${entry#../}; temp=.ffd-$FFD_TASK.$FFD_ITEM.$FFD_RANK
    [ -e "$entry" ] && [ ! -e "$name" ] && ! [ "$entry" -ef . ] || continue
    if is_written "$name"; then
      [ ! -d "$entry" ] || (cd .. && find "$name" -type d) | while IFS= read -r made; do mkdir -p "$made"; done
    else
      rm -rf "$temp"; mkdir "$temp"
      { cp -RPp --reflink=auto "$entry" "$temp" || { rm -rf "$temp/$name"; cp -RPp "$entry" "$temp"; }; } &&
        { [ -e "$name" ] || mv -n "$temp/$name" . || :; } || echo "ffd: cannot copy $name to this \$FFD_RUN_DIR"
      rm -rf "$temp"
    fi
  done
}
""".strip()


def exchange_script(launch: Launch) -> str:
    """Return the shell commands that make the launch request's exchanges, or "" if it has none."""
    if not launch.run_dir_exchanges:
        return ""
    root = '"$FFD_RUN_DIR"' + "/.." * (launch.run_subdir.count("/") + 1 if launch.run_subdir else 0)
    lines = []
    for exchange in launch.run_dir_exchanges:  # The patterns consist of word characters, `.`, `-` and `*`.
        test = f"case $1 in {' | '.join(exchange.written)}) ;; *) return 1 ;; esac" if exchange.written else "false"
        parents = " ".join(f"../{pattern}" for pattern in exchange.inherits)
        action = f"inherit {parents}" if parents else f"collect {shlex.join(exchange.collects)}"
        lines.append(f"is_written() {{ {test}; }}; (cd {root}/{shlex.quote(exchange.subdir)} && {action})")
    return "\n".join(("(", "set +eu", FUNCTIONS, *lines, ") 2>/dev/null || :", ""))
