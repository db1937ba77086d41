"""Work out the variables that a task would have if its own submitter had called sbatch.

One job serves the runs of several terminals. Its worker has the variables of the daemon that submitted the job, as
changed by Slurm and the site's prolog. A task gets those changes, but nothing that only the daemon had:

    variable    at sbatch    worker      submitter    task
    DATASET     toy          toy         full         full
    DEBUG       1            1           unset        unset
    TMPDIR      unset        /job/7      unset        /job/7
    HOSTNAME    login        node3       login        node3

The job carries checksums of the first column, because it can outlive the daemon.
"""

import json
import os
import re
import zlib
from collections.abc import Mapping

from ffd.plugins.runtime.slurm.temporary_dirs import DEFAULT_TMPDIR, USER_TMPDIR, is_usable

CHECKSUMS = "FFD_SBATCH_CHECKSUMS"
# These variables would change a command's output or a job's size, or describe the job in which the daemon itself runs.
_DROPPED = re.compile(
    r"SLURM_(?!CONF)|SLURMD_|SRUN_|SQUEUE_|SINFO_|SCANCEL_|SCONTROL_|SBATCH_(?!ACCOUNT|QOS|RESERVATION|WCKEY)"
    r"|FFD_|(CUDA|ROCR|HIP)_VISIBLE_DEVICES$|TMPDIR$"
)


def for_job(daemon: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for sbatch: the exportable variables of the `daemon` environment, and their checksums."""
    variables = _exported(daemon)
    return {**variables, CHECKSUMS: json.dumps(_checksums(variables))}


def for_task(worker: Mapping[str, str], submitter: Mapping[str, str]) -> dict[str, str]:
    """Return a task's environment: the worker's variables, updated with the submitter's.

    A submitter's variable applies only if it differs from the value that the job was submitted with.
    """
    own_tmpdir = submitter.get("TMPDIR", "")
    submitter = _exported(submitter)
    at_sbatch = json.loads(worker.get(CHECKSUMS, "{}"))
    variables = {name: value for name, value in worker.items() if name in submitter or name not in at_sbatch}
    for name, checksum in _checksums(submitter).items():
        if checksum != at_sbatch.get(name):
            variables[name] = submitter[name]
    if worker.get("TMPDIR") in (DEFAULT_TMPDIR, worker.get(USER_TMPDIR)):  # The site provides none.
        variables["TMPDIR"] = own_tmpdir if is_usable(own_tmpdir) else DEFAULT_TMPDIR
    return variables


def _exported(environ: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in environ.items() if not _DROPPED.match(name)}


def _checksums(environ: Mapping[str, str]) -> dict[str, int]:
    return {name: zlib.crc32(os.fsencode(value)) for name, value in environ.items()}
