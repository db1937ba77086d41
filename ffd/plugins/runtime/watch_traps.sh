# shellcheck shell=bash
# Remove a shell's SIGURG mark while the script has its own TERM trap, so that a stop lets that trap decide.
#
#     . ./lib.sh      runs `trap save TERM`, which removes the mark
#     trap - TERM     restores the mark, as does restoring ffd's own trap
#
# Bash hides the caller's ERR, DEBUG and RETURN traps from a function, so this one removes itself at the first of them.
# Its own return would run a RETURN trap, so it sets one that only sets the real one.
#
# `launch.py` joins these lines, so each command needs a semicolon. The redirection hides the checks from `set -x`.

trap() {
  {
    local _ffd_action=1 _ffd_mark=- _ffd_signal;
    [ "${1-}" != -- ] || _ffd_action=2;
    case ${!_ffd_action-} in
      - | "trap - TERM; kill -TERM \$\$") _ffd_mark=: ;;
      # An option such as -p sets no trap, so all arguments are skipped.
      -*) _ffd_action=$# ;;
    esac;
    for _ffd_signal in "${@:_ffd_action+1}"; do
      # shellcheck disable=SC2064 # the mark is the action itself
      case ${_ffd_signal^^} in
        TERM | SIGTERM | 15) builtin trap "$_ffd_mark" URG ;;
        ERR | DEBUG | URG | SIGURG) unset -f trap ;;
        RETURN) unset -f trap; set -- "builtin trap $(printf "%q " "$@")" RETURN ;;
      esac;
    done;
  } 2>/dev/null;
  builtin trap ${1+"$@"};
}
