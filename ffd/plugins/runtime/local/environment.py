"""Select the variables that a task inherits from its submitter, the daemon or a Slurm worker, and add `srun`."""

import math
import os
from collections.abc import Collection, Mapping
from functools import lru_cache
from hashlib import sha256
from itertools import accumulate

from ffd.core.effects import Launch
from ffd.core.key_variables import can_hold_key, is_key
from ffd.core.packed_env import INHERITS_ENV_IN_SHELL
from ffd.host.atomic_file import replace_file
from ffd.host.variables import inheritable
from ffd.portable.credential_files import env_file_keys
from ffd.portable.shell_files import load_shell

APPTAINER_PREFIXES = ("APPTAINER_", "SINGULARITY_")
FILE_KEYS_CHARS = 16 << 10  # They must fit in one variable.
SRUN = load_shell(__file__, "srun.sh", INHERITS_ENV=INHERITS_ENV_IN_SHELL)

_can_hold_key = lru_cache(maxsize=4_096)(can_hold_key)  # Each replica inherits the same names.


def whole_environment(credential_variables: Collection[str], environ: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return what a task may inherit: all inheritable variables except `credential_variables`."""
    return {name: value for name, value in inheritable(environ).items() if name not in credential_variables}


def inherited_key_names(inherited: Mapping[str, str], env: Mapping[str, str]) -> list[str]:
    """Return the names of the `inherited` variables that hold keys, and that the task's `env` has not replaced."""
    names = (name for name, value in inherited.items() if _can_hold_key(name) or "@" in value)
    return [name for name in names if env.get(name) == inherited[name] and is_key(name, inherited[name])]


def file_keys(launch: Launch) -> list[str]:
    """Return the keys that a task may load from `.env` files in the user's directory, up to `FILE_KEYS_CHARS`."""
    directories = {launch.staging.submit_dir} if launch.staging else set()  # A sweep copies these files to its trials.
    if launch.base_dir:
        directories |= {launch.base_dir, os.path.normpath(os.path.join(launch.base_dir, launch.workdir))}
    keys = sorted({key for _, key in env_file_keys(directories - {""}) if "\0" not in key}, key=len)
    return [key for key, total in zip(keys, accumulate(map(len, keys)), strict=True) if total <= FILE_KEYS_CHARS]


def sbatch_variables(cwd: str, cpu_millis: int) -> dict[str, str]:
    """Return the sbatch variables to set for a task. Those that libraries use to detect a Slurm job are left out."""
    cpus = {"SLURM_CPUS_PER_TASK": str(math.ceil(cpu_millis / 1_000))} if cpu_millis else {}
    return {"SLURM_SUBMIT_DIR": cwd, **cpus}


def apptainer_settings(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that configure Apptainer, without the registry's credentials, which only a pull needs."""
    return {
        name: value for name, value in environ.items() if name.startswith(APPTAINER_PREFIXES) and "_DOCKER_" not in name
    }


def install_srun(root: str, shell: str) -> str:
    """Return a directory with ffd's `srun`, for the start of a task's PATH. Only bash passes exported functions on."""
    script = f"#!{shell}\n{SRUN}".encode()
    directory = f"{root}/ffd-srun-{sha256(script).hexdigest()[:12]}"
    if not os.path.exists(f"{directory}/srun"):
        os.makedirs(directory, mode=0o700, exist_ok=True)
        replace_file(f"{directory}/srun", script, durable=True, mode=0o700)
    return directory
