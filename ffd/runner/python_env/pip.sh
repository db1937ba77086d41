#!/bin/sh
# uv installs no pip, so `pip` is the machine's. This command makes it describe the task's environment.

bin=${0%/*} IFS=:
for directory in $PATH; do
  pip=$directory/${0##*/}
  [ -x "$pip" ] && ! [ "$pip" -ef "$0" ] || continue
  case $1 in
    list | freeze | show | check | inspect) exec "$pip" --python "$bin/python" "$@" ;;
    install | uninstall) echo "ffd: $pip does not change the task's environment; list packages in \`python\`" >&2 ;;
  esac
  # shellcheck disable=SC2093 # the first match ends the loop
  exec "$pip" "$@"
done
echo "ffd: the task's environment has no pip; add it to the task's requirements" >&2
exit 127
