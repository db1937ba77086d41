"""Build the preStop hook, which gives all processes of a task's container their grace period.

    bash job.sh ── python train.py

The kubelet sends SIGTERM only to `bash`, and kills `python` as soon as `bash` has exited. The hook therefore pauses the
container's main process, signals the task's process groups, and resumes the main process once the others have exited.

    task          main process                 the hook
    script        a shell (`STAY_AS_PARENT`)   pauses, signals and waits
    script        task wrapper or relay        signals; the main process waits (`ffd._portable.process_tree`)
    `command`     the program                  pauses, signals and waits, unless the program handles SIGTERM
    `command`     task wrapper or relay        only creates the stop file; the main process signals and waits

The *relay* copies the program's output for the sidecar (`ffd._runner.sidecar.relay`). The *stop file* shows the pod's
processes that a stop was requested. Every variant of the hook creates it.

The hook needs no program besides the shell. In an image without one it fails, and the kubelet sends its own signal.
"""

from __future__ import annotations

from ffd._portable.process_tree import (
    FORK_SERVER,
    LOADER_HANDLERS,
    LOADER_MASK,
    LOADER_NAME,
    POD_STOP_FILE,
    RESOURCE_TRACKER,
    SCRIPT_ENDED,
)
from ffd._portable.shell_files import load_shell
from ffd.plugins._runtime.kubernetes.manifest.pod_layout import HOME

# Under one of `ffd._runner.launchers`, the hook signals only the launcher's Unix session. Ray and MPI's daemons run
# outside it, and must keep working during the program's grace period.
SESSION_FILE = f"{HOME}/.launcher-session"
STAY_AS_PARENT = load_shell(__file__, "stay_as_parent.sh").strip()

_RELAY_MODULE = "ffd._runner.sidecar.relay"  # in the command of the relay
_CREATE_STOP_FILE = f"true >{POD_STOP_FILE}\n"
_FIND = load_shell(
    __file__,
    "stop_hook_find.sh",
    FORK_SERVER=FORK_SERVER,
    RESOURCE_TRACKER=RESOURCE_TRACKER,
    SESSION_FILE=SESSION_FILE,
    LOADER_NAME=LOADER_NAME,
    LOADER_MASK=str(LOADER_MASK),
    LOADER_HANDLERS=str(LOADER_HANDLERS),
)
_EXIT_IF_HANDLED = load_shell(__file__, "stop_hook_exit_if_handled.sh")
_SIGNAL = load_shell(__file__, "stop_hook_signal.sh")
_PAUSE_SIGNAL_AND_WAIT = load_shell(__file__, "stop_hook_wait.sh", SIGNAL=_SIGNAL.strip())
_SIGNAL_SCRIPT = load_shell(
    __file__, "stop_hook_substitutions.sh", SIGNAL=_SIGNAL.strip(), SCRIPT_ENDED=SCRIPT_ENDED, RELAY=_RELAY_MODULE
)
_PAUSE_SIGNAL_SCRIPT_AND_WAIT = load_shell(__file__, "stop_hook_wait.sh", SIGNAL=_SIGNAL_SCRIPT.strip())
SIGNAL_TASK = f"{_FIND}{_SIGNAL}exit 0"
# The hook's long variants, by their file name in the SDK's ConfigMap. `stop_hook` returns a script inline, and
# `sdk_volume` replaces it with the path of its file if the pod is sure to have that ConfigMap.
HOOK_FILES = {
    "stop-command.sh": _CREATE_STOP_FILE + _FIND + _EXIT_IF_HANDLED + _PAUSE_SIGNAL_AND_WAIT,
    "stop-script.sh": _CREATE_STOP_FILE + _FIND + _PAUSE_SIGNAL_AND_WAIT,
    "stop-substitution.sh": _CREATE_STOP_FILE + _FIND + _PAUSE_SIGNAL_SCRIPT_AND_WAIT,
    "stop-wrapped-script.sh": _CREATE_STOP_FILE + SIGNAL_TASK,
    "stop-wrapped-substitution.sh": f"{_CREATE_STOP_FILE}{_FIND}{_SIGNAL_SCRIPT}exit 0",
}


def stop_hook(*, is_script: bool, is_wrapped: bool, uses_entrypoint: bool, has_substitution: bool = False) -> list[str]:
    """Return the hook's command.

    Args:
        is_script: Whether the program runs under one of ffd's shells, which do not forward SIGTERM.
        is_wrapped: Whether it runs under the task wrapper or the relay.
        uses_entrypoint: Whether the image's entrypoint starts the program. The main process may then be an init such
            as tini, so the hook cannot tell whether the program itself handles SIGTERM.
        has_substitution: Whether the script has a `$(...)`. The hook must then keep the script from continuing with a
            cut-off result, as in `rm -r out/$(slow)`. That adds about 2 KB to the hook.
    """
    if has_substitution and is_wrapped:
        script = HOOK_FILES["stop-wrapped-substitution.sh"]
    elif has_substitution:
        script = HOOK_FILES["stop-substitution.sh"]
    elif is_script and is_wrapped:
        script = HOOK_FILES["stop-wrapped-script.sh"]
    elif is_script:
        script = HOOK_FILES["stop-script.sh"]
    elif is_wrapped or uses_entrypoint:
        script = _CREATE_STOP_FILE
    else:
        script = HOOK_FILES["stop-command.sh"]
    return ["/bin/sh", "-c", script]
