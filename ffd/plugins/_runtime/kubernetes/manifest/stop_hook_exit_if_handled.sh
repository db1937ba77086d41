# shellcheck shell=sh
# The part of the stop hook that leaves the stop to a main process that handles SIGTERM.
#
# A program that handles or ignores SIGTERM may need its workers in order to save. Bash with an EXIT trap only seems to
# handle it: it catches all fatal signals, even SIGVTALRM (bit 25), and then dies of them. A blocked SIGTERM counts as
# handled, except in a shell, which blocks it for a moment whenever it starts a process.

# shellcheck disable=SC2154 # from stop_hook_find.sh
case "$awaited " in *" $main "*) ;; *) exit 0 ;; esac
for shell in bash sh; do [ ! "/proc/$main/exe" -ef "$(command -v $shell)" ] || blocked=0; done
caught=$((caught | blocked))
[ "/proc/$main/exe" -ef "$(command -v bash)" ] && [ $((caught >> 25 & 1)) = 1 ] || [ $((caught & 16384)) = 0 ] || exit 0
