# shellcheck shell=sh
# Wait while a command of `exec_shell` runs. The brackets keep the pattern from matching this script.

idle=0
while [ $idle -lt 60 ]; do
  sleep 2
  if grep -qs 'FFD_EXEC_I[D]' /proc/[0-9]*/cmdline; then idle=0; else idle=$((idle + 1)); fi
done
