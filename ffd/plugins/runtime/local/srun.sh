# shellcheck shell=sh
# The `srun` on a task's PATH. It runs the command in place, or warns and calls Slurm's own.
# shellcheck disable=SC2016 # the backquotes are part of the messages

# shellcheck disable=SC2195 # the placeholder is a variable
case __INHERITS_ENV__:${1:--} in
  1:-*) advice='remove its options to run the command in place, or use `gang` for several processes' ;;
  1:*) exec "$@" ;;
  *) advice='set `inherit_env: true` to run `srun COMMAND` in place, or use `gang` for several processes' ;;
esac
advice="$advice"'; a job script runs unchanged with `sbatch: [SCRIPT]` or `ffd run --sbatch -- SCRIPT`'
set -f
IFS=:
for directory in $PATH; do
  case $directory in */ffd-srun-*) continue ;; esac
  if [ -x "$directory/srun" ]; then
    echo "ffd: warning: srun starts a separate Slurm job, without this task's GPUs and CPUs; $advice" >&2
    exec "$directory/srun" "$@"
  fi
done
echo "ffd: Slurm's srun was not found; $advice" >&2
exit 127
