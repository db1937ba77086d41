# shellcheck shell=sh
# The part of the stop hook that pauses the main process, signals the others and waits for them.
#
# SIGTERM would be delivered before a SIGSTOP that is still pending, so the hook waits until the process has stopped.

is_in() {
  read -r stat <"/proc/$1/stat" && case ${stat##*) } in $2*) ;; *) false ;; esac
}

# shellcheck disable=SC2154 # from stop_hook_find.sh
while kill -STOP "$main" && is_in "$main" '[RS]'; do :; done
__SIGNAL__
# shellcheck disable=SC2154 # from stop_hook_find.sh
for pid in $awaited; do
  ! is_spared "$pid" || continue
  while [ "$pid" != "$main" ] && is_in "$pid" '[!Z]'; do sleep 0.1 || sleep 1; done
done
kill -CONT "$main"
