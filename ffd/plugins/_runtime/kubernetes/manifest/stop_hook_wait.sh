# shellcheck shell=sh
# The part of the stop hook that pauses the main process, signals the others and waits for them.

# shellcheck disable=SC2154 # from stop_hook_find.sh
pause "$main"
__SIGNAL__
# shellcheck disable=SC2154 # from stop_hook_find.sh
for pid in $awaited; do
  ! is_spared "$pid" || continue
  while [ "$pid" != "$main" ] && is_in "$pid" '[!Z]'; do sleep 0.1 || sleep 1; done
done
kill -CONT "$main"
