# shellcheck shell=sh
# Warn in the log if a script that failed or was stopped has saved checkpoints that are deleted with its pod.
# A directory in which the image already has files is not watched.

find_saved() { set -- "${FFD_CHECKPOINT_DIR-}"/*; ffd_saved=$1; [ -e "$1" ]; }
warn_of_loss() {
  [ "$1" != 0 ] || [ -e __STOP_FILE__ ] || return 0
  ! find_saved || echo "ffd: warning: the next attempt does not get $ffd_saved; see \`ffd docs resume\`"
}
find_saved || trap 'warn_of_loss $?' EXIT
