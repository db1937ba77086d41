# shellcheck shell=sh
# The functions that link `checkpoint.path` to $FFD_CHECKPOINT_DIR (see checkpoint_link.py).
#
# `link PATH` replaces only an empty directory of the image. If the program could save to a directory that remains, its
# checkpoints would be lost, so the task fails. `seed PATH CONTENT` writes one of the task's `files` unless the program
# has saved its own. The other replicas of a gang may do the same at the same time.

link() {
  if { rmdir "$1" || :; [ ! -e "$1" ] && mkdir -p "${1%/*}" && ln -s "$FFD_CHECKPOINT_DIR" "$1"; } 2>/dev/null; then
    return
  fi
  echo "ffd: cannot replace $1 by a link, so only the files in \$FFD_CHECKPOINT_DIR outlive this attempt" >&2
  if [ -w "$1" ] && [ ! -h "$1" ]; then
    echo "ffd: set checkpoint.path to a directory that the image does not have, or save to \$FFD_CHECKPOINT_DIR" \
      "with checkpoint: true" >&2
    exit 1
  fi
}

seed() {
  if [ -e "$1" ] && [ -h "$3" ]; then return; fi
  mkdir -p "${1%/*}"; printf %s "$2" >"$1.ffd-$FFD_RANK"
  if [ -h "$3" ]; then mv -n "$1.ffd-$FFD_RANK" "$1" || [ -e "$1" ]; else mv "$1.ffd-$FFD_RANK" "$1"; fi
  rm -f "$1.ffd-$FFD_RANK"
}
