# shellcheck shell=sh disable=SC2119,SC2120,SC2170,SC3028,SC3044 # other shells ignore what is only for Bash
# Remember a script's background jobs, so that `_ffd_wait` can fail with one. See `background_jobs.py`, which joins
# these lines, so each command needs a semicolon. The redirections hide the bookkeeping from `set -x`.
#
#     _ffd_jobs       "PID:LINE " for each job that this shell has started since its last bare `wait`
#     _ffd_ignored    " PID " for each job that the script has killed, or whose exit code it has read itself
#     _ffd_unknown    127 if the shell may have forgotten a job, for which `wait` returns that code

_ffd_shell='' _ffd_jobs='' _ffd_ignored='' _ffd_unknown=__UNKNOWN__;

# A subshell inherits the variables, but not the jobs.
_ffd_own_jobs() {
  _ffd_self=${BASHPID:-$(exec /bin/sh -c 'echo "$PPID"')};
  [ "$_ffd_self" = "${_ffd_shell-}" ] || _ffd_shell=$_ffd_self _ffd_jobs='' _ffd_ignored='';
} 2>/dev/null;

_ffd_started() {
  _ffd_own_jobs;
  _ffd_jobs="$_ffd_jobs$!:$1 ";
  [ ${#_ffd_jobs} -lt __REMEMBERED_CHARS__ ] || _ffd_unknown=127;
} 2>/dev/null;

# Take the first job from `_ffd_left`. Word splitting would depend on the script's IFS.
_ffd_next_job() {
  [ -n "$_ffd_left" ] || return;
  _ffd_job=${_ffd_left%% *};
  _ffd_left=${_ffd_left#* };
  _ffd_pid=${_ffd_job%:*};
} 2>/dev/null;

# Ignore the jobs that are `running`, or those that have `ended`.
_ffd_ignore_all() {
  _ffd_left=${_ffd_jobs-};
  while _ffd_next_job; do
    if command kill -0 "$_ffd_pid"; then _ffd_state=running; else _ffd_state=ended; fi;
    [ "$_ffd_state" != "$1" ] || _ffd_ignored="$_ffd_ignored $_ffd_pid ";
  done;
} 2>/dev/null;

# Ignore the jobs that the arguments name. Fail if an argument, such as %1, could mean any job.
_ffd_ignore() {
  _ffd_vague=$(($# == 0));
  for _ffd_pid; do
    case " ${_ffd_jobs-}" in
      *" $_ffd_pid:"*) _ffd_ignored="$_ffd_ignored $_ffd_pid " ;;
      *) _ffd_vague=1 ;;
    esac;
  done;
  return "$_ffd_vague";
} 2>/dev/null;

_ffd_ignore_killed() {
  case ${1-} in
    -0 | -l) return 0 ;;
    -s | -n) [ $# -lt 2 ] || shift 2 ;;
    -*) shift ;;
  esac;
  _ffd_ignore "$@" || _ffd_ignore_all running;
} 2>/dev/null;

kill() { _ffd_ignore_killed "$@"; command kill "$@"; };
pkill() { _ffd_ignore_all running; command pkill "$@"; };
killall() { _ffd_ignore_all running; command killall "$@"; };
disown() { _ffd_jobs=; command disown "$@"; };

wait() {
  command wait "$@" && _ffd_code=0 || _ffd_code=$?;
  {
    if [ $# = 0 ]; then
      _ffd_jobs='' _ffd_ignored='';
    elif ! _ffd_ignore "$@"; then
      _ffd_unknown=127;
      [ "$_ffd_code" = 0 ] || _ffd_ignore_all ended;
    fi;
    return "$_ffd_code";
  } 2>/dev/null;
};

# Wait for the job whose PID is $1. Standard error stays open while the job runs, because a trap may run then.
_ffd_wait_for() {
  if { [ -n "$_ffd_unknown" ] && ! command kill -0 "$1"; } 2>/dev/null; then
    command wait "$1" 2>/dev/null;
  else
    command wait "$1";
  fi;
};

# Wait for all jobs in one command, because a signal between two `wait` commands would interrupt neither. Fail if a trap
# has interrupted it. BusyBox then forgets their exit codes.
_ffd_wait_for_all() {
  {
    _ffd_left=$_ffd_jobs;
    while _ffd_next_job; do set -- "$@" "$_ffd_pid"; done;
    [ $# != 0 ] || return 0;
    _ffd_unknown=127 _ffd_waited=1 _ffd_option='';
    # Since 5.1, Bash unsets this variable, and sets it again unless a trap interrupts the `wait`.
    case ${BASH_VERSION-} in '' | [0-4].* | 5.0.*) ;; *) _ffd_option=-p_ffd_waited ;; esac;
  } 2>/dev/null;
  command wait ${_ffd_option:+"$_ffd_option"} "$@" && _ffd_code=0 || _ffd_code=$?;
  {
    _ffd_completed=${_ffd_waited-};
    # If this call is in a trap, the interrupted call reads the variable next.
    _ffd_waited='';
    [ "$_ffd_code" -gt 128 ] || return 0;
    [ -n "$_ffd_completed" ] || return "$_ffd_code";
    for _ffd_pid; do ! command kill -0 "$_ffd_pid" || return "$_ffd_code"; done;
    # All jobs have ended, so the code is either that of the last one or that of a signal that ended them too.
    command wait "$_ffd_pid";
    case $? in "$_ffd_code" | 127) ;; *) return "$_ffd_code" ;; esac;
  } 2>/dev/null;
};

# A trap can call these functions during a `wait`, so the remaining jobs, the result and the current job's PID and line
# are the arguments $1 to $4.
_ffd_wait() {
  { _ffd_own_jobs; set -- "$_ffd_jobs" 0; } 2>/dev/null;
  if __TRAPS_SIGNALS__; then _ffd_wait_for_all || return; fi;
  while { _ffd_left=$1; _ffd_next_job && set -- "$_ffd_left" "$2" "$_ffd_pid" "${_ffd_job#*:}"; } 2>/dev/null; do
    _ffd_wait_for "$3" && _ffd_code=0 || _ffd_code=$?;
    {
      # A trap that a sourced file has set can interrupt this `wait`.
      if [ "$_ffd_code" -gt 128 ] && command kill -0 "$3"; then return "$_ffd_code"; fi;
      # Bash returns -1 for a job that ended just as a trap interrupted an earlier `wait`.
      case " 0 -1 $_ffd_unknown __STOPPED__ " in *" $_ffd_code "*) continue ;; esac;
      case $_ffd_ignored in *" $3 "*) continue ;; esac;
      [ "$2" != 0 ] || set -- "$1" "$_ffd_code" "$3" "$4";
    } 2>/dev/null;
    echo "ffd: the background job of line $4 failed with exit code $_ffd_code" >&2;
  done;
  wait || return;
  return "$2";
};
