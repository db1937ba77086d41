# shellcheck shell=sh
# Warn in the log if a script that failed or was stopped has saved checkpoints that are deleted with its pod.
# The entries that the directory has at the start, such as a volume or the image's files, are not watched.

ffd_before=
for ffd_saved in "${FFD_CHECKPOINT_DIR-}"/*; do ffd_before="$ffd_before<$ffd_saved>"; done
warn_of_loss() {
  [ "$1" != 0 ] || [ -e __STOP_FILE__ ] || return 0
  for ffd_saved in ${FFD_CHECKPOINT_DIR:+"$FFD_CHECKPOINT_DIR"/*}; do
    case $ffd_before in *"<$ffd_saved>"*) continue; esac
    [ ! -e "$ffd_saved" ] || echo "ffd: warning: the next attempt does not get $ffd_saved; see \`ffd docs resume\`"
    break
  done
}
trap 'warn_of_loss $?' EXIT
