"""Build the shell wrapper, which verifies a task's input artifacts first, and registers its own after a success.

To *register* an artifact is to report its size, checksum and path. A *checksum record* saves a checksum together with a
*fingerprint*, a cheap summary of file metadata, so that an unchanged artifact is not read again. `wrap_with_artifacts`
assembles the script from the shell functions in `artifact_shell` and `artifact_history`.

    FFD_ARTIFACT_model=out/model.bin                      in the launch request's environment
    FFD_ARTIFACT_model=/data/out/model.bin                in the program's environment
    FFD_ARTIFACT_model=52000 4f1c... /data/out/model.bin  appended to $FFD_OUTPUT (see `ffd._portable.report_lines`)

The wrapper runs with the task, so even large files put no load on the daemon. It works on any system or image that has
a shell. In a gang, rank 0 registers the artifacts once all ranks have finished, and has merged their private copies
(see rank_copies.sh). A directory's checksum is the output of this command, run inside the directory:

    find -L . -type f -exec sha256sum {} + | LC_ALL=C sort | sha256sum
"""

import shlex
from collections.abc import Mapping, Sequence
from itertools import groupby

import msgspec

from ffd._portable.report_lines import UNKNOWN
from ffd._portable.shell_files import load_shell
from ffd.core.effects import Artifact, ArtifactDirectory, Launch, split_variables
from ffd.core.packed_env import artifact_variable
from ffd.core.spec import SCHEME
from ffd.core.workflow.files.artifact_changes import may_be_directory
from ffd.plugins._runtime.gang_roles import replica_ranks
from ffd.plugins._runtime.shell_wrapper.artifact_history import CHANGES, EARLIER_FILES, EARLIER_RUNS, LEFTOVERS, SHARING
from ffd.plugins._runtime.shell_wrapper.artifact_shell import FINGERPRINT_BY_STAT, SHELL
from ffd.plugins._runtime.shell_wrapper.output_filters import FILTERS

MAX_CHECKED_INPUTS = 1_000  # Input artifacts verified per attempt. They are passed as arguments, whose size is limited.
_MAX_NOTES = 10  # Changed inputs that are named in the log.
RECORDS_DIR = ".ffd"  # The directory at the top of a volume in which pods keep ffd's records.

_RANK_COPIES = load_shell(__file__, "rank_copies.sh")
_RUN_AND_GO_ON = load_shell(__file__, "run_and_go_on.sh")


class WrapperOptions(msgspec.Struct, frozen=True):
    """The parts of the wrapper that depend on the runtime and the gang.

    Attributes:
        inputs: The artifacts to verify before the program starts.
        records: The directory for checksum records. If empty, each directory in `kept` has its own.
        fingerprint: The shell command that prints the fingerprint of the artifact at "$1".
        ranks: The number of replicas that must finish before rank 0 registers the artifacts.
        gang_dir: A directory for this attempt alone, which all of its replicas can access.
        private_root: The directory that contains the private directories of the replicas other than rank 0, if their
            files outlive them. Their copies of an artifact are then merged into rank 0's.
        watches_inputs: Whether to report the inputs that change while the program runs.
        sharing_group: See `Launch.sharing_group`.
        items_dir: A directory in which the workflow's items keep their records. If empty, it is among the `records`.
        truncations: The shell command that runs `ffd._runner.artifacts.truncations`, or ":" if there is none.
        is_script: Whether the program is itself a shell, whose exit code 128 + N is about one of its commands.
        run_dir_check: Shell commands to run after the program has succeeded (see `run_dir_check`).
        has_roles: Whether the gang has roles. Ranks are then counted within the lead role, which has the artifacts.
        work_digest, directories: See `Launch.work_digest` and `Launch.artifact_directories`.
    """

    inputs: Sequence[Artifact] = ()
    records: str = ""
    fingerprint: str = FINGERPRINT_BY_STAT
    ranks: int = 1
    gang_dir: str = ""
    private_root: str = ""
    watches_inputs: bool = False
    sharing_group: str = ""
    items_dir: str = ""
    truncations: str = ":"
    is_script: bool = False
    run_dir_check: str = ""
    has_roles: bool = False
    work_digest: str = ""
    directories: Mapping[str, ArtifactDirectory] = {}


def declared_places(launch: Launch) -> dict[str, str | list[str]]:
    """Return the URI of each artifact that the task produces, or its path as split by `Launch.split_variables`.

    Stored artifacts are left out, because the task wrapper registers them.
    """
    return {
        name: location if SCHEME.match(location) else launch.split_variables(artifact_variable(name))
        for name, location in launch.artifacts().items()
        if launch.staging is None or name not in launch.staging.stored
    }


def writing_ranks(launch: Launch) -> int:
    """Return the number of replicas to wait for before registering.

    With MPI or `success: leader`, only rank 0 is sure to finish. Under Ray, all ranks do, because rank 0 dismisses the
    others.
    """
    is_led = launch.launcher == "mpi" or (launch.gang is not None and launch.gang.success == "leader")
    return 1 if is_led and launch.launcher != "ray" else len(replica_ranks(launch))


def wrap_with_artifacts(
    command: Sequence[str],
    places: Mapping[str, str | list[str]],
    idle_ms: int,
    kept: Sequence[str] | None = None,
    options: WrapperOptions | None = None,
) -> tuple[str, ...]:
    """Wrap a command in a shell script that handles its artifacts. Return it unchanged if there are none.

    Args:
        command: The task's program and arguments.
        places: The path or URI of each artifact by name, from `declared_places`.
        idle_ms: The task's idle timeout, or 0 if it has none. The script prints progress lines during a slow checksum,
            so that this timeout does not expire.
        kept: The directories that persist after the task ends, or None if all directories do. An artifact path outside
            them fails the task.
        options: The inputs to verify and the runtime's settings.
    """
    options = options or WrapperOptions()
    inputs = options.inputs[:MAX_CHECKED_INPUTS]
    if not places and not inputs and not options.run_dir_check:
        return tuple(command)
    lines = _definitions(idle_ms, kept, options) if places or inputs else []
    checks: list[str] = []
    watches = options.watches_inputs and bool(inputs)
    lines += [CHANGES.strip(), "ffd_inputs="] if watches else []
    for check, group in groupby(inputs, lambda artifact: _check_command(artifact, watches)):
        words = [word for each in group for word in (each.name, str(each.size), each.sha256 or UNKNOWN, each.path)]
        # The subshell keeps the wrapper's variables from overwriting the task's.
        loop = f'while [ "$1" != -- ]; do {check} "$1" "$2" "$3" "$4"; shift 4; done'
        collect = f"{{ ffd_inputs=$ffd_inputs$ffd_newline$({loop} 3>&1 >&4); }} 4>&1"
        lines.append(f"{collect if watches else f'({loop})'} || exit")
        lines.append(f"shift {len(words) + 1}")
        checks += [*words, "--"]
    if len(options.inputs) > len(inputs):
        lines.append(f"echo 'ffd: verified only the first {len(inputs)} of {len(options.inputs)} input artifacts'")
    notes = [
        f"ffd: the input artifact {each.path} is as {each.changed_by} left it" for each in inputs if each.changed_by
    ]
    lines += [f"printf '%s\\n' {shlex.quote(note)}" for note in notes[:_MAX_NOTES]]
    if places:
        lines += _run_and_register(places, options)
    elif watches or options.run_dir_check:
        lines += [f"ffd_passes={'' if options.is_script else 1}", _RUN_AND_GO_ON.strip()]
    else:
        lines.append('exec "$@"')
    if watches:
        lines.append(" ".join(["report_changes", *(f'"${artifact_variable(name)}"' for name in places), "|| :"]))
    lines += [options.run_dir_check] if options.run_dir_check else []
    return ("/bin/sh", "-c", "\n".join(lines), "sh", *checks, *command)


def _check_command(artifact: Artifact, watches: bool) -> str:
    """Return the start of the shell command that verifies the input at "$4"."""
    if artifact.is_literal:  # Unrelated tasks may write to a directory that a script only mentions.
        return "watch_mentioned" if watches else '[ ! -f "$4" ] || check'
    return ('[ ! -e "$4" ] || ' if artifact.may_be_missing else "") + ("watch" if watches else "check")


def sdk_check_env(launch: Launch, kept: Sequence[str] | None, options: WrapperOptions) -> dict[str, str]:
    """Return the variables with which `ffd.get_input` verifies an artifact. The arguments are as for the wrapper."""
    if not launch.upstream_artifacts:
        return {}
    changes = [
        f'[ "$4" != {shlex.quote(each.path)} ] || set -- "$1" {each.size} {shlex.quote(each.sha256 or UNKNOWN)} "$4"'
        for each in launch.rewritten_artifacts
    ]
    script = "\n".join((*_definitions(launch.idle_ms, kept, options), *changes, 'if kept "$4"; then check "$@"; fi'))
    return {"FFD_CHECK_ARTIFACTS": script, "FFD_UPSTREAM_ARTIFACTS": ",".join(launch.upstream_artifacts)}


def _definitions(idle_ms: int, kept: Sequence[str] | None, options: WrapperOptions) -> list[str]:
    patterns = " | ".join(filter(None, ("*://*", directory_patterns(kept or ()))))
    return [
        SHELL.strip(),
        "unset ffd_lenient",
        f"ffd_pause={max(idle_ms // 3_000, 1) if idle_ms else ''}",
        "kept() { :; }" if kept is None else f"kept() {{ case $1 in {patterns}) ;; *) return 1 ;; esac; }}",
        f"records_of() {{ {_records_command(options.records, kept or ())}; }}",
        f"fingerprint() {{ {options.fingerprint}; }}",
    ]


def directory_patterns(directories: Sequence[str]) -> str:
    """Return a pattern for the shell's `case` that matches any path inside one of the directories."""
    return " | ".join(f"{shlex.quote(directory.rstrip('/'))}/*" for directory in directories)


def _records_command(records: str, volumes: Sequence[str]) -> str:
    """Return the shell command that sets `records` to the directory for the checksum record of the path "$1"."""
    if records or not volumes:
        return f"records={shlex.quote(records)}"
    cases = (
        f"{directory_patterns([mount])}) records={shlex.quote(f'{mount}/{RECORDS_DIR}/checksums')} ;;"
        for mount in sorted(volumes, key=len, reverse=True)
    )
    return f"case $1 in {' '.join(cases)} esac"


def _run_and_register(places: Mapping[str, str | list[str]], options: WrapperOptions) -> list[str]:
    """Return the shell lines that run the program and register its artifacts. Other ranks than 0 only run it."""
    lines = [line for name, value in places.items() for line in _export_lines(name, value)]
    files = [name for name, place in places.items() if not (isinstance(place, str) and SCHEME.match(place))]
    lines += [LEFTOVERS.strip(), f'truncations() {{ {options.truncations} "$@"; }}'] if files else []
    directories = {name: each for name, each in options.directories.items() if name in files}
    lines += [EARLIER_FILES.strip()] if directories else []
    lines += [_directory_call("open_directory", name, each) for name, each in directories.items()]
    rank = "NODE_RANK" if options.has_roles else "FFD_RANK"
    lines += [f'[ "${rank}" = 0 ] || join_in "${artifact_variable(name)}"' for name in files if options.ranks > 1]
    lines += [EARLIER_RUNS.strip(), FILTERS.strip()] if files else []
    run = '"$@" || exit; await_filters' if files else '"$@" || exit'
    # In a gang, each rank marks its start and end with a file in `gang_dir`. `ffd_w` is set if it can write there.
    waits, gang_dir = options.ranks > 1 and options.gang_dir, shlex.quote(options.gang_dir)
    merged = files if waits and options.private_root else []
    offers = shlex.quote(f"{options.gang_dir}.copies")
    lines += [_RANK_COPIES.strip()] if merged else []
    if waits:
        finish = [f'note_start {offers} "${rank}"'] if merged else []  # what the other ranks do
        finish.append(run)
        for name in merged:
            arguments = f'"${artifact_variable(name)}" {shlex.quote(options.private_root)} {offers}/"${rank}"/{name}'
            finish.append(f"offer_copy {name} {arguments} || exit")
        finish.append(f'true >{gang_dir}/"${rank}.done"')
        lines += [
            f'{{ mkdir -p {gang_dir} && true >{gang_dir}/"${rank}.started"; }} 2>/dev/null && ffd_w=1 || ffd_w=',
            f'[ "${rank}" = 0 ] || [ -z "$ffd_w" ] || {{ {"; ".join(finish)}; exit; }}',
        ]
    lines.append(f'[ "${rank}" = 0 ] || exec "$@"')
    # Another rank may write the artifact before rank 0 starts, so only a single replica can tell that it is old.
    lines += [
        f'ffd_old_{name}=$(prepare "${artifact_variable(name)}"{" >/dev/null" if waits else ""})' for name in places
    ]
    # Before the run, note what each artifact holds already. The items of a sharing group may fill one directory.
    shared = [name for name in files if options.sharing_group and may_be_directory("".join(places[name]))]
    group, is_gang = shlex.quote(options.sharing_group), "1" if options.ranks > 1 else "''"
    lines += [SHARING.strip(), f"ffd_items={shlex.quote(options.items_dir)}"] if shared else []
    for name in files:
        lines.append(
            f"""ffd_left_{name}=$(begin "${artifact_variable(name)}" {group if name in shared else "''"} {is_gang})"""
        )
        lines.append(f'ffd_watcher_{name}=$(watch_leftovers {name} "${artifact_variable(name)}" "$ffd_left_{name}")')
        lines.append(f'ffd_files_{name}=$(dated_files "${artifact_variable(name)}")')
    for name in merged:
        initial = f"{offers}/{name}.initial"
        lines.append(
            f'[ -z "$ffd_w" ] || {{ mkdir -p {offers} && list_initial "${artifact_variable(name)}" >{initial}; }}'
        )
    lines.append(run)
    if waits:
        lines.append(f'[ -z "$ffd_w" ] || await_ranks {gang_dir} {options.ranks}')
    for name in merged:
        arguments = f'"${artifact_variable(name)}" {offers} {options.ranks} {offers}/{name}.initial'
        lines.append(f"merge_copies {name} {arguments} || exit")
    lines += [f"rm -rf {offers}"] if merged else []
    # After the run, register each artifact, and check it for files that earlier runs left.
    for name, each in directories.items():  # Files that were put back count as untouched.
        untouched = f'ffd_old_{name}=$(prepare "${artifact_variable(name)}")'
        lines.append(f"! {_directory_call('close_directory', name, each)} || {untouched}")
    for name in places:
        arguments = f'{name} "${artifact_variable(name)}" "$ffd_old_{name}"'
        lines.append(f"register_shared {arguments} {group}" if name in shared else f"register {arguments}")
        if name in files:
            work = shlex.join([options.work_digest, options.sharing_group if name in shared else ""])
            lines.append(f'compare_runs {name} "${artifact_variable(name)}" "$ffd_files_{name}" {work} || :')
    for name in files:
        lines.append(
            f'finish {name} "${artifact_variable(name)}" "$ffd_left_{name}" {is_gang} "$ffd_watcher_{name}" || :'
        )
    return lines


def _directory_call(function: str, name: str, directory: ArtifactDirectory) -> str:
    path = f'"${artifact_variable(name)}"'
    return f'(records=; records_of {path}; {function} "$records" {path} {shlex.join(directory.arguments())})'


def _export_lines(name: str, value: str | list[str]) -> list[str]:
    """Return the shell lines that export the location of the artifact `name` as `FFD_ARTIFACT_<name>`.

    The shell expands the variables of a path, such as `$FFD_RUN_DIR`. All other text is quoted.
    """
    if isinstance(value, str) and SCHEME.match(value):
        return [f"place {name} {shlex.quote(value)}"]
    parts = split_variables((value,)) if isinstance(value, str) else list(value)
    if "".join(parts).removeprefix("./").rstrip("/"):
        parts[0] = parts[0].removeprefix("./")
        parts[-1] = parts[-1].rstrip("/")
    words = [f'"${{{part}}}"' if index % 2 else shlex.quote(part) for index, part in enumerate(parts) if part]
    unset = [f"""[ "${{{variable}-}}" ] || tell {name} unset - '${variable}'""" for variable in parts[1::2]]
    return [*unset, f"place {name} {''.join(words)}"]
