# shellcheck shell=sh
# Run a command with the variables and directory of the task's program (see exec_shell.py).
#
# Arguments: the tag, $TERM or "", the terminal's rows and columns, and the command.

trap : INT QUIT TERM
exec 3>&2 2>/dev/null
# shellcheck disable=SC1007 # two empty values
ffd_tag=$1 ffd_term=$2 ffd_program= ffd_oldest=
# shellcheck disable=SC2163 # the tag is NAME=VALUE
export "$ffd_tag"
[ -z "$2" ] || stty rows "$3" cols "$4"
shift 4

ffd_consider() {
  read -r ffd_stat <"$1/stat" || return
  # shellcheck disable=SC2086 # splits the fields
  set -- "$1" ${ffd_stat##*) }
  ffd_age=$((${21} * 4194304 + ${1#/proc/}))
  [ "$ffd_age" -le "${ffd_oldest:-$ffd_age}" ] || return
  # A pod of 0.12.0 has the package `ffd._runner`, and an artifact wrapper in shell.
  grep -qE -e FFD_EXEC_ID -e 'from ffd\._?runner\.(wrapper import|artifacts|sidecar|curves|sampling)' \
    -e 'FFD_ARTIFACT_%s=' -e 'PYTHONPATH.*/ffd/sdk' -e '"launcher": "ray"' "$1/cmdline"
  [ $? != 1 ] || ffd_program=$1 ffd_oldest=$ffd_age
}

# shellcheck disable=SC2013 # these paths have no spaces
for ffd_path in $(grep -l FFD_OUTPUT= /proc/[0-9]*/environ); do ffd_consider "${ffd_path%/*}"; done
(
  if [ -n "$ffd_program" ] && cd -P "$ffd_program/cwd"; then
    ffd_exports=$(tr '\n\000' '\001\n' <"$ffd_program/environ" | grep -a '^[A-Za-z_][A-Za-z0-9_]*=' |
      sed "s/'/'\\\\''/g; s/^/command export '/; s/\$/'/" | tr '\001' '\n')
    eval "$ffd_exports"
    unset FFD_STAGING_0
    # shellcheck disable=SC2164 # only restores $PWD
    cd -P .
  else
    echo "ffd: cannot read the variables of the task's program, so the command has those of the container" >&3
  fi
  case "$PATH:" in *":$HOME/.local/bin/:"*) ;; *) __EXTEND_PATH__ ;; esac
  [ -z "$ffd_term" ] || export "TERM=$ffd_term"
  exec "$@" 2>&3 3>&-
)

ffd_code=$?
printf '\036%s%03d' "$ffd_tag" "$ffd_code"
[ -n "$ffd_term" ] || printf '\036%s%03d' "$ffd_tag" "$ffd_code" >&3
while :; do sleep 3600; done
