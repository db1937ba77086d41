"""The shell scripts that run a command in a task's container. They must work in dash, bash and BusyBox.

Kubernetes' own exec falls short in three ways, which the scripts correct:

* It starts a command with the container's variables and directory, and not with those that ffd's wrappers gave to the
  task's program. `RUN` copies them from the oldest process that is neither a wrapper nor one of ffd's helpers.
  The metrics reader and the GPU sampler can be older than the program.
* It may drop the end of the output if the client reads slowly after the command has exited. `RUN` therefore prints an
  end marker with the exit code, and stays alive until it is killed.
* It leaves a command running when the connection closes. `GUARD` runs on a second connection, and kills the session's
  processes when its own stdin ends, which also happens if the daemon is killed.

A process belongs to a session if its arguments or variables, or those of its session leader, contain the session's tag.
"""

TAG = "FFD_EXEC_ID="
MARKER_START = b"\x1e"  # The end marker is this byte, the tag, and the exit code in three digits.

# Arguments: the tag, $TERM or "", the terminal's rows and columns, and the command.
RUN = r"""
trap : INT QUIT TERM
exec 3>&2 2>/dev/null
ffd_tag=$1 ffd_term=$2 ffd_program= ffd_oldest=
export "$ffd_tag"
[ -z "$2" ] || stty rows "$3" cols "$4"
shift 4
ffd_consider() {
  read -r ffd_stat <"$1/stat" || return
  set -- "$1" ${ffd_stat##*) }
  ffd_age=$((${21} * 4194304 + ${1#/proc/}))
  [ "$ffd_age" -le "${ffd_oldest:-$ffd_age}" ] || return
  grep -q -e FFD_EXEC_ID -e 'from ffd._runner.wrapper import' -e 'FFD_ARTIFACT_%s=' -e 'PYTHONPATH.*/ffd/sdk' \
    -e 'from ffd.sdk.wrapper import' -e 'from ffd._sidecar' -e 'from ffd._curves' -e 'from ffd._sampling' \
    -e 'from ffd._runner.sidecar' -e 'from ffd._runner.curves' -e 'from ffd._runner.sampling' \
    -e '"launcher": "ray"' "$1/cmdline"
  [ $? != 1 ] || ffd_program=$1 ffd_oldest=$ffd_age
}
for ffd_path in $(grep -l FFD_OUTPUT= /proc/[0-9]*/environ); do ffd_consider "${ffd_path%/*}"; done
(
  if [ -n "$ffd_program" ] && cd -P "$ffd_program/cwd"; then
    ffd_exports=$(tr '\n\000' '\001\n' <"$ffd_program/environ" | grep -a '^[A-Za-z_][A-Za-z0-9_]*=' |
      sed "s/'/'\\\\''/g; s/^/command export '/; s/\$/'/" | tr '\001' '\n')
    eval "$ffd_exports"
    unset FFD_STAGING_0
    cd -P .
  else
    echo "ffd: cannot read the variables of the task's program, so the command has those of the container" >&3
  fi
  [ -z "$ffd_term" ] || export "TERM=$ffd_term"
  exec "$@" 2>&3 3>&-
)
ffd_code=$?
printf '\036%s%03d' "$ffd_tag" "$ffd_code"
[ -n "$ffd_term" ] || printf '\036%s%03d' "$ffd_tag" "$ffd_code" >&3
while :; do sleep 3600; done
"""

# Argument: the tag's value. A line on stdin means that the command has exited. Otherwise it may still be starting.
GUARD = r"""
trap '' TERM PIPE
for tool in grep sed tr sleep; do command -v $tool >/dev/null || exit 127; done
tag=FFD_EXEC_ID=$1
kill_session() {
  tagged=
  for round in 1 2 3 4 5 6 7 8 9; do
    tagged=$tagged$(grep -l "$tag" /proc/[0-9]*/environ /proc/[0-9]*/cmdline) found=
    for process in /proc/[0-9]*; do
      read -r stat <"$process/stat" || continue
      set -- ${stat##*) }
      [ "$1" != Z ] || continue
      case $tagged in *"$process/"* | *"/proc/$4/"*) kill -KILL "${process#/proc/}"; found=yes ;; esac
    done
    [ -n "$found" ] || return 0
  done
} 2>/dev/null
echo ready
read -r line || { kill_session; sleep 2; }
kill_session
"""
