# shellcheck shell=sh
# Warn in the log if a script that failed or was stopped has saved checkpoints that are deleted with its pod.

warn_of_loss() {
  [ "$1" != 0 ] || [ -e __STOP_FILE__ ] || return 0
  set -- __DIRECTORY__/*
  [ ! -e "$1" ] || echo "ffd: warning: the next attempt does not get $1; see \`ffd docs resume\`"
}
trap 'warn_of_loss $?' EXIT
