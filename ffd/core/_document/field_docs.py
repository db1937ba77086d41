"""The description and default of each workflow field, for the JSON Schema and for `docs/reference/document.md`.

The text is Markdown, with links relative to that page. The page has its sections in the order of `FIELD_DOCS`.
"""

# Each field has one line, like the table row that it becomes.
# ruff: noqa: E501

from __future__ import annotations

from typing import NamedTuple


class FieldDoc(NamedTuple):
    description: str
    default: str = ""


# fmt: off
FIELD_DOCS: dict[str, dict[str, FieldDoc]] = {
    "document": {
        "tasks": FieldDoc("The tasks, keyed by name."),
        "version": FieldDoc("The version of the file format.", default="`ffd/v1`"),
        "name": FieldDoc("The workflow name, which starts with a letter and has at most 63 lower-case letters, digits, `_` and `-`. Each submission gets a numbered name of the form `name.N`, such as `train.3`.", default="derived from the file name"),
        "description": FieldDoc("A human-readable description."),
        "labels": FieldDoc("Key-value metadata for your own use."),
        "priority": FieldDoc("The priority within the project, from 0 to 1000. A project can have a lower maximum. Tasks with a higher priority [are scheduled first](../concepts/scheduling.md#how-a-task-is-scheduled), and can preempt the project's lower-priority tasks. Fair share decides the order between projects.", default="500"),
        "project": FieldDoc("The project that owns the workflow. This is a tenant path with up to 8 levels, such as `research/llm`.", default="the current context's project, or `default`"),
        "params": FieldDoc("Typed parameters, keyed by name. Give either a default value or a full [declaration](#param)."),
        "defaults": FieldDoc("Default fields for the file's tasks, except those with `use`. `needs`, `when`, `use` and `roles` cannot have defaults. Maps are merged recursively. A list in a task replaces the default list."),
        "max_parallel": FieldDoc("The maximum number of concurrent task instances (items) in the workflow. Items that are waiting for capacity count toward the limit, unless they can never fit the cluster or their quota.", default="unlimited"),
        "fail_fast": FieldDoc("Cancel the remaining tasks when a task without `allow_failure` fails. Tasks that handle the failure [still run](../concepts/dependencies.md#failures-and-cleanup).", default="true"),
        "after": FieldDoc("A run of the same project, such as `train.3`, that [must succeed first](../how-to/basics.md#start-a-run-after-another). For several, use a list or commas. `--after` overrides it.", default="none"),
        "timeout": FieldDoc("The workflow fails if its tasks do not finish within this time, which includes time in the queue and suspensions, but not the wait for `after`. It does not limit the `finally` tasks, so give those their own `timeout`.", default="none"),
        "ttl": FieldDoc("How long to keep the workflow and its files after it finishes, or `never` to keep them forever.", default="[forever, unless the daemon has a period](deletion.md#runs)"),
        "storage": FieldDoc("A volume that every task of this file mounts in addition to its own `volumes`. Sub-workflows do not inherit it."),
        "code": FieldDoc("A directory, relative to the workflow file, that is sent with the workflow as a [snapshot](../how-to/code.md). Each replica starts in its own copy."),
        "outputs": FieldDoc("The [results](../how-to/sub-workflows.md#declare-results) of the run, or those that a parent reads with `use`. Each is a `${{ }}` expression, which may give a whole artifact."),
        "on_exit": FieldDoc("An alias for `finally`."),
        "finally": FieldDoc("Tasks that run after all other tasks, regardless of the outcome, unless `ffd cancel --now` cancels them."),
    },
    "task": {
        "needs": FieldDoc("The task's dependencies. List the tasks that must succeed first, or give a [condition](../concepts/dependencies.md#when-a-task-runs) for each: `{task: success | not-failed | failed | done}`. An expression that refers to `tasks.x` adds a dependency on `x` automatically."),
        "when": FieldDoc("A CEL condition, evaluated once after the dependencies are satisfied. The task is skipped if the condition is false.", default="true"),
        "run": FieldDoc("A shell script to run."),
        "command": FieldDoc("A program and its arguments, run without a shell."),
        "args": FieldDoc("Arguments to append to `command`."),
        "sbatch": FieldDoc("The arguments of `sbatch`, such as `[job.sh, --lr, '0.1']`. The script runs unchanged, as a Slurm job of its own. See [Coming from sbatch](../how-to/from-sbatch.md)."),
        "call": FieldDoc("A Python function to call, written as `module:function`. Its return value sets the task's outputs."),
        "with": FieldDoc("Keyword arguments for `call`, or parameters for `use`."),
        "use": FieldDoc("A [sub-workflow](#sub-workflows) to include. Give a path such as `./train.yaml`, or an inline workflow."),
        "share_run_dir": FieldDoc("With `use`, whether the copies of a repeated sub-workflow use the parent's `$FFD_RUN_DIR` instead of [their own](../how-to/sub-workflows.md#files-of-the-copies).", default="false"),
        "image": FieldDoc("The container image. The local and Slurm runtimes run it [with Apptainer](../how-to/containers.md) if `local.containers` is set, and otherwise ignore it."),
        "env": FieldDoc("Environment variables. A variable can refer to its own inherited value, as in `PATH: /opt/bin:$PATH`. Names that start with `FFD_` are reserved, except `FFD_SDK_DEADLINE_S`."),
        "files": FieldDoc("Files to write to the working directory, as a map from path to content. In a shared directory, [rules](../how-to/files.md#files-in-a-shared-directory) protect your own files and those of running tasks."),
        "workdir": FieldDoc("The working directory. A relative path is resolved against the default working directory. Without `code`, the default is a scratch directory for each attempt if the task has `inputs` or the client sent no directory, as over TCP. A pod without `code` or `inputs` starts in its image's directory.", default="a copy of the `code`, or the directory you submit from"),
        "resources": FieldDoc("The resources requested by **each replica**.", default="none"),
        "gang": FieldDoc("Runs the task as several replicas, which start together or not at all.", default="1"),
        "roles": FieldDoc("Different programs that run at the same time as one gang, keyed by name, in place of `run`, `command` or `call`. A task can have up to eight. See [Gang roles](../how-to/gang-roles.md)."),
        "matrix": FieldDoc("Named lists of values. A list, or an element of one, can be an expression that uses only `params`. The task runs once for each combination of values. Combinations are ordered as in nested loops, with the last key as the innermost loop."),
        "foreach": FieldDoc("A list, or an expression that returns a list. The task runs one instance (item) per element. If `matrix` is also set, each element is paired with every matrix combination."),
        "max_parallel": FieldDoc("The maximum number of concurrent instances (items) of this task, or with `use`, of copies in progress. Items that are waiting for capacity count toward the limit, unless they can never fit the cluster or their quota.", default="unlimited"),
        "retry": FieldDoc("The number of retries after a failure, or a retry policy. A cancelled item, a queue timeout and the causes `input`, `output` and `expression` are never retried automatically.", default="0"),
        "timeout": FieldDoc("The time limit for running one attempt. Use the map form to limit queue, startup or idle time, or the time between two steps.", default="none"),
        "outputs": FieldDoc("The names and types of the task's outputs. The task sets them through the SDK, or by appending lines such as `rows=1000` to the file `$FFD_OUTPUT`."),
        "artifacts": FieldDoc("Files or directories that the task produces, keyed by name. ffd records their sizes and checksums when the task succeeds. See [Artifacts](../how-to/artifacts.md)."),
        "inputs": FieldDoc("Data to fetch into a private working directory before the program starts: a map from a relative path to a URI, or to a list of URIs for `PATH/0`, `PATH/1` and so on. See [Artifacts](../how-to/artifacts.md)."),
        "metrics": FieldDoc("Read [curves](../how-to/loss-curves.md#read-the-curves-of-an-unchanged-program) from the program's TensorBoard files or its log. A `float` or `int` output that the program does not set takes the last value of the metric with its name; `NAME_min` and `NAME_max` take its extremes."),
        "python": FieldDoc("A virtual environment with the given packages, which comes first on the task's `PATH`. See [Python environments](../how-to/python-environments.md).", default="false"),
        "checkpoint": FieldDoc("Notify the task before stopping it, and allow a grace period for saving a checkpoint. The next attempt receives the last saved checkpoint. For a program that saves files, set [`path`](../how-to/resume.md).", default="false"),
        "inherit_env": FieldDoc("Give a local or Slurm task the whole environment of its submitter or daemon, and run `srun COMMAND` in place. Only the daemon's own user can set it. For a job script, use `sbatch` instead. See [Coming from sbatch](../how-to/from-sbatch.md).", default="false"),
        "preemptible": FieldDoc("If false, the scheduler never preempts the task for another, as long as the project's running non-preemptible tasks fit in the project's own nominal quota, which for a task with GPUs must be a quota of GPUs. See [Preemption](../concepts/scheduling.md#preemption).", default="true"),
        "volumes": FieldDoc("Persistent volumes to mount, for data that must outlive the task. Only the Kubernetes runtime mounts them."),
        "secrets": FieldDoc("A map from environment variable to [secret](../how-to/secrets.md). Write `NAME/KEY`, such as `wandb/api-key`. If you omit the key, it defaults to the variable's name. Write `{name: NAME/KEY, confidential: false}` for a value that may appear in logs and outputs."),
        "cache": FieldDoc("Reuse the result of an identical earlier task instead of running this task. See [Caching](../how-to/caching.md).", default="false"),
        "approve": FieldDoc("Approvers, written as `user:NAME` or `group:NAME`. The task starts only after one of them or an administrator approves it. See [Manual approval](../how-to/approvals.md)."),
        "template": FieldDoc("On Kubernetes, the name of a pod template from the daemon's settings. Templates set options such as the runtime class, priority class and host networking."),
        "accept_doubts": FieldDoc("The kinds of [doubts](../how-to/attention.md#accept-a-doubt) that ffd does not raise for this task. The list is not part of the cache key."),
        "allow_failure": FieldDoc("If true, downstream tasks run and the workflow can succeed even when this task fails. An explicit `false` silences the lint warning about `failed` or `done` dependencies on this task.", default="false"),
    },
    "resources": {
        "gpus": FieldDoc("A number of whole GPUs (`8`, `H100:8`), or a fraction of one shared GPU (`0.5`, `H100:0.5`) in steps of 0.001. Kubernetes has no fractions. `0` hides all GPUs from the task. On the local runtime, a task that omits the field or sets `CUDA_VISIBLE_DEVICES` in its own `env` still sees GPUs, unless the daemon sets `local.hide_unrequested_gpus`."),
        "gpu_type": FieldDoc("A GPU model (`A100`) or words of its product name (`A100-80GB`), or a list of these in order of preference. A gang gets [equal GPUs](../how-to/gpus-and-topology.md) whenever they could hold it.", default="any"),
        "gpu_memory": FieldDoc("The minimum memory per GPU. GPUs whose memory is unknown do not qualify.", default="any"),
        "mig": FieldDoc("Multi-Instance GPU (MIG) slices to request instead of whole GPUs. Not on Slurm."),
        "cpus": FieldDoc("The number of CPUs, such as `4`, `0.5` or `500m`. [Slurm](../how-to/slurm.md#what-ffd-requests) has other defaults for CPUs and memory, and on Kubernetes the operator can set them. The local and Slurm runtimes use CPU, memory and disk requests for placement, but do not enforce them per task.", default="0"),
        "memory": FieldDoc("The amount of memory.", default="0"),
        "shm": FieldDoc("The amount of shared memory, which is added to `memory` for placement. On Kubernetes, it also limits the size of `/dev/shm`.", default="0"),
        "disk": FieldDoc("The amount of disk space.", default="0"),
        "rdma": FieldDoc("Run only on nodes with a free RDMA device, and keep a gang [within one RDMA network](../how-to/gpus-and-topology.md#which-nodes-a-gang-gets). On Slurm, every node qualifies.", default="false"),
        "labels": FieldDoc("Run only on nodes that have all of these labels and values."),
        "tolerate": FieldDoc("The names of the node taints that the task tolerates. Nodes with any other taint are excluded, unless it has the effect `PreferNoSchedule` or the operator's settings tolerate it."),
    },
    "mig": {
        "profile": FieldDoc("The MIG profile, such as `1g.10gb`. On Kubernetes, `shared` requests a time slice of a GPU."),
        "count": FieldDoc("The number of slices.", default="1"),
    },
    "gang": {
        "replicas": FieldDoc("The number of replicas.", default="1"),
        "min": FieldDoc("The minimum size of an elastic gang. If the full gang still does not fit after `wait`, it can start with as few as `min` replicas.", default="same as `replicas`"),
        "topology": FieldDoc("How close together the replicas must be placed. With `compact`, the gang completely fills all but one of its nodes.", default="any"),
        "launcher": FieldDoc("Start the command through `torchrun`, or with [MPI or Ray](../how-to/launchers.md).", default="none"),
        "on_failure": FieldDoc("When one replica fails, ffd stops the others, and a retry restarts them all. No other policy is supported.", default="restart-all"),
        "success": FieldDoc("With `all`, every replica must succeed. With `leader`, the gang succeeds when rank 0 succeeds.", default="`all`, or `leader` with `launcher: mpi` or `ray`"),
        "wait": FieldDoc("How long to wait for the full gang to fit before accepting a smaller one. The time is measured in the same way as `timeout.queue`. A failed gang keeps its surviving nodes meanwhile.", default="0s"),
    },
    "topology": {
        "level": FieldDoc("One of the `gang.topology` values, or the name of a node label.", default="any"),
        "mode": FieldDoc("With `preferred`, the gang can start even if the topology constraint cannot be met.", default="required"),
        "with": FieldDoc("Place this task in the same topology domain (for example, the same rack) as the listed tasks, if they are running."),
    },
    "role": {
        "run": FieldDoc("A shell script to run."),
        "command": FieldDoc("A program and its arguments, run without a shell."),
        "args": FieldDoc("Arguments to append to `command`."),
        "call": FieldDoc("A Python function to call, written as `module:function`."),
        "with": FieldDoc("Keyword arguments for `call`."),
        "replicas": FieldDoc("The number of replicas.", default="1"),
        "launcher": FieldDoc("As `gang.launcher`, for the replicas of this role alone.", default="none"),
        "resources": FieldDoc("The resources of **each replica**, merged with those of the task.", default="the task's"),
        "image": FieldDoc("The container image.", default="the task's"),
        "python": FieldDoc("The Python environment, merged with that of the task, or `false` for none.", default="the task's"),
        "env": FieldDoc("Environment variables, in addition to those of the task.", default="the task's"),
        "files": FieldDoc("Files, in addition to those of the task. A path must have the same content in all roles that have it.", default="the task's"),
        "secrets": FieldDoc("Secrets, in addition to those of the task. ffd does not give them to the other roles.", default="the task's"),
        "service": FieldDoc("If true, the program must run until ffd stops it, which happens when the other roles have succeeded.", default="false"),
        "ports": FieldDoc("Up to 16 port names. A replica listens on `$FFD_PORT_<port>`, and all roles get `$FFD_ADDRS_<role>_<port>`."),
        "ready": FieldDoc("For a service, the probe that each replica must pass before the programs of the roles that are not services start."),
        "restart": FieldDoc("For a service, how often each replica's program may restart in place before the attempt fails. At most 1,000.", default="0"),
    },
    "ready": {
        "port": FieldDoc("One of the role's `ports`."),
        "path": FieldDoc("The path of an HTTP GET request, such as `/health`. Without it, the probe only opens a TCP connection."),
    },
    "retry": {
        "max": FieldDoc("The maximum number of retries, not counting the first attempt.", default="1, or no limit with `window`"),
        "window": FieldDoc("Retry until this much time has passed since the first failure after the last [progress](../concepts/retries.md#progress). Until its first checkpoint, the task gets the retries of an explicit `max`, or else two if it runs on several nodes. Needs `checkpoint`, and Python 3.9 or newer in the image.", default="none"),
        "backoff": FieldDoc("The delay before the first retry. After an `image-pull` failure, the delay before `jitter` is at least one minute, unless `max_backoff` is shorter.", default="1s"),
        "factor": FieldDoc("The delay is multiplied by this factor after each retry. It starts over after an attempt that made [progress](../concepts/retries.md#progress).", default="2"),
        "max_backoff": FieldDoc("The maximum delay between attempts, before `jitter` is applied.", default="5m, or `backoff` if that is longer"),
        "jitter": FieldDoc("The random variation of the delay, as a fraction of the delay.", default="0.1"),
        "causes": FieldDoc("The failures to retry. List exit codes or any of `error`, `oom`, `timeout`, `node-lost`, `preempted`, `evicted`, `gpu-error`, `image-pull` and `launch`. Infrastructure failures count toward a separate retry limit, not toward `max`. ffd detects `gpu-error` [from the task's log](../how-to/node-maintenance.md#detect-gpu-faults). `preempted` is retried even if it is not listed. The local runtime reports `evicted` only when its machine or service shuts down or an assigned GPU is gone after a restart of the daemon, and never `image-pull`.", default="any"),
    },
    "timeout": {
        "run": FieldDoc("The maximum running time of an attempt.", default="none"),
        "queue": FieldDoc("The maximum time that a task instance (item) waits for capacity, including room in a Kubernetes ResourceQuota. Time spent suspended or held back by `max_parallel` is not counted.", default="none"),
        "start": FieldDoc("The maximum time that a launched attempt may take to start running.", default="none"),
        "idle": FieldDoc("The maximum time without log output, a progress report or a heartbeat. The SDK sends heartbeats as long as the program keeps calling SDK functions: every 10 seconds, or up to a minute apart if the timeout allows it. A restart or failover of the daemon starts the period again, and makes it at least 90 seconds long. On Kubernetes, [some output does not count](../how-to/kubernetes.md#limitations). Where `ffd stack` works, the task's [Python stacks](../how-to/stacks.md) are added to its log before it is stopped.", default="none"),
        "step": FieldDoc("The maximum time without a new step from `metrics` or `ffd.progress`, which ends [a hang that keeps printing](../how-to/stacks.md#stop-a-hung-task). It applies from the attempt's first step until ffd starts to upload artifacts. A step is new if it differs from the replica's previous one. Stacks and daemon restarts are handled as for `idle`, but a new leader knows of earlier steps only if it can read their metrics.", default="none"),
    },
    "checkpoint": {
        "each": FieldDoc("The file that the program writes last in each checkpoint, relative to `path`, such as `checkpoint-*/trainer_state.json`, or a pointer file such as `latest`. A task with `foreach: tasks.NAME.checkpoints` then [runs for each checkpoint](checkpoints.md) while this task runs. Both need Python 3.9 or newer in the image.", default="none"),
        "keep": FieldDoc("Of the checkpoints that `each` finds, [keep only the best few](checkpoints.md#keep-the-best-few), as in `{highest: 3, by: score}`. The program's own files are not affected.", default="all that a task may read"),
        "path": FieldDoc("The directory in which the program saves its checkpoints, such as `out`. Its files outlive the attempt, even if the rest of the working directory does not, and all replicas share them. If the path is relative and the task has a private working directory, the code snapshot, `inputs` and `files` provide only its initial content. On Kubernetes, a relative path needs `kubernetes.checkpoint_claim`, unless `workdir` is on a volume. See [Resume training after a restart](../how-to/resume.md).", default="a directory managed by the runtime"),
        "grace": FieldDoc("How long ffd waits between asking the task to stop and killing it. The setting `scheduling.max_grace_ms` limits it, by default to one hour.", default="30s"),
    },
    "keep": {
        "by": FieldDoc("An `int` or `float` output of the task that runs for each checkpoint."),
        "highest": FieldDoc("Keep this many checkpoints with the highest values. Set either this or `lowest`.", default="none"),
        "lowest": FieldDoc("Keep this many checkpoints with the lowest values.", default="none"),
    },
    "cache": {
        "key": FieldDoc("Strings to compute the cache key from, instead of the task's definition and inputs. A project's workflows with the same name share the cached results.", default="derived from the task's definition and inputs"),
        "files": FieldDoc("Files and directories whose contents are included in the cache key. Paths are relative to the directory you submit from. With `code`, they are relative to the snapshot, and replace the whole snapshot in the key."),
        "rerun_on_change": FieldDoc("Run the task again if a [file that it names or reads](../how-to/caching.md#files-that-the-key-leaves-out) has changed. Otherwise, the result is reused with a doubt. This option is not part of the cache key.", default="false"),
        "version": FieldDoc("A string that replaces the code snapshot in the default cache key. The task's definition and arguments still count. Change it when an edit of the code affects the result.", default="none"),
        "ttl": FieldDoc("Ignore cached results that are older than this.", default="unlimited"),
    },
    "artifact": {
        "path": FieldDoc("The path of a file or directory, relative to the working directory. Either `path` or `uri` is required."),
        "uri": FieldDoc("The URI of an externally stored artifact, such as `s3://bucket/model`. ffd records the URI as given."),
        "store": FieldDoc("Copy the file or directory to the blob store before the attempt succeeds. Its `uri` is then `ffd://PROJECT/DIGEST`, which other tasks fetch with `inputs`.", default="false"),
        "to": FieldDoc("Copy the file or directory to this `s3://`, `gs://` or `az://` URI before the attempt succeeds, with the task's keys or its pod's identity."),
        "store_on_failure": FieldDoc("Also store it if the task [fails, times out or is cancelled](../how-to/copy-files.md#store-an-artifact-on-failure). That copy is never an output. Implies `store` unless `to` is set.", default="false"),
        "optional_checkpoint": FieldDoc("Store it without the checkpoint directory that it contains if that [does not fit](../concepts/files-and-checkpoints.md#when-an-artifact-does-not-fit), or if the attempt has failed and is retried. Needs `store`.", default="false"),
    },
    "secret": {
        "name": FieldDoc("The secret, as `NAME/KEY` or `NAME`."),
        "confidential": FieldDoc("[Keep the value out of logs and outputs](../how-to/secrets.md#secrets-in-logs-and-outputs), as far as the runtime can. Set `false` for a value such as the name of a bucket.", default="true"),
    },
    "python": {
        "requirements": FieldDoc("A requirements file or `pyproject.toml` in the code snapshot, or a list of requirements such as `numpy>=2`.", default="none"),
        "project": FieldDoc("A directory in the code snapshot with `pyproject.toml` and `uv.lock`, or a member of a uv workspace, instead of `requirements`."),
        "extras": FieldDoc("The optional dependencies to install from `project` or `pyproject.toml`."),
        "version": FieldDoc("The Python version, in quotes, such as `\"3.12\"`.", default="that of `project`, or of `python3` on the task's `PATH`"),
        "system_packages": FieldDoc("Also use the packages of the `python3` on the task's `PATH`, and install only what is missing.", default="false"),
    },
    "input": {
        "uri": FieldDoc("An `ffd://`, `s3://`, `gs://` or `az://` URI, or a list of them."),
        "read_only": FieldDoc("Fetch it [once for each machine and project](../how-to/artifacts.md#share-a-large-input), and give the task a link. The task fails if the input changes while it runs.", default="false"),
    },
    "metrics": {
        "tensorboard": FieldDoc("The directory in or below which the program writes TensorBoard event files, relative to the working directory. It may contain variables such as `$FFD_CHECKPOINT_DIR`."),
        "regex": FieldDoc("A Python regular expression that is searched in each line of the program's output. The named group `step` is the step, and each other named group is a metric."),
        "pause_on_nan": FieldDoc("[Pause the task](../how-to/attention.md#pause-on-nan) when a metric stays NaN, as `ffd restart --pause` does. This also applies to metrics from the SDK."),
    },
    "volume": {
        "claim": FieldDoc("The name of the persistent volume claim. The operator controls which claims each project may use."),
        "mount": FieldDoc("The absolute mount path, such as `/data`. On the local and Slurm runtimes, this directory must already exist on the host."),
        "read_only": FieldDoc("On Kubernetes, mount the volume read-only.", default="false"),
        "sub_path": FieldDoc("On Kubernetes, mount only this subdirectory of the volume. The subdirectory is created if it does not exist."),
    },
    "code": {
        "path": FieldDoc("The directory to send, relative to the workflow file. It must be inside the file's git repository, or else inside the file's directory.", default="`.`"),
        "exclude": FieldDoc("Patterns for files and directories to leave out, in addition to those that git ignores."),
        "include": FieldDoc("Patterns for files and directories to send although they would be left out."),
    },
    "ttl": {
        "success": FieldDoc("How long to keep the workflow if it succeeds.", default="`retention.success_ms`"),
        "failure": FieldDoc("How long to keep the workflow if it fails or is cancelled.", default="`retention.failure_ms`"),
    },
    "param": {
        "type": FieldDoc("The parameter's type.", default="inferred from `default`"),
        "default": FieldDoc("The default value. A parameter without a default is required. With `null`, it is optional: its value is null unless one of its `type` is given."),
        "enum": FieldDoc("The allowed values."),
        "min": FieldDoc("The minimum value of an `int` or `float` parameter."),
        "max": FieldDoc("The maximum value of an `int` or `float` parameter."),
        "pattern": FieldDoc("A regular expression in RE2 syntax that the whole string must match."),
        "fields": FieldDoc("The keys of a `map`, each declared like a parameter. A missing key gets its own default, and any other key is refused."),
        "required": FieldDoc("Whether a value must be given at submission. `false` without a default means `default: null`.", default="true if there is no default"),
        "description": FieldDoc("A human-readable description."),
    },
}
# fmt: on
