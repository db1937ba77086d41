# shellcheck shell=sh
# Run the program, and continue only if it succeeds. Otherwise the shell ends as the program did, as if it had used
# `exec`. It outlasts the signals that go to the whole process group, because the program may handle them. A shell sees
# the signal N as the exit code 128 + N, and raises it again unless that is more likely to be a script's own exit code.

trap ffd_passes=1 HUP INT QUIT TERM USR1 USR2 ALRM
"$@"
ffd_code=$?
trap - HUP INT QUIT TERM USR1 USR2 ALRM
# shellcheck disable=SC2154 # from artifacts.py and the trap
case $ffd_passes.$ffd_code in 1.129 | 1.13? | 1.14[0-3] | 1.15[239]) ulimit -c 0; kill -$((ffd_code - 128)) $$ ;; esac
[ "$ffd_code" = 0 ] || exit "$ffd_code"
