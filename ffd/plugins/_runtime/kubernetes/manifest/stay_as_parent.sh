# shellcheck shell=sh
# Run a script below a shell that the hook can pause, because the script's own shell may have a trap to run. This shell
# outlasts the signals that go to the whole process group, and prints no message about them.

trap : HUP INT QUIT TERM USR1 USR2 ALRM
exec 9>&2 2>/dev/null
(exec "$@" 2>&9 9>&-)
exit
