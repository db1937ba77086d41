"""Install servers before the tests that need them, which would otherwise wait for the download.

    PYTHONPATH=tests python -m support.install NAME...

Exit with EX_UNAVAILABLE if one cannot be installed.
"""

import os
import subprocess
import sys
from functools import partial

import pytest

from support import pytorch
from support.kubernetes import control_plane, real_kueue, real_nodes, real_volcano
from support.servers import cloud_storage, helm, python39

INSTALLERS = {
    "azurite": cloud_storage.install_azurite,
    "fake-gcs-server": cloud_storage.install_fake_gcs,
    "helm": helm.program,
    "kubelet": real_nodes.programs,
    "kubernetes": control_plane.installed,
    "kueue": real_kueue.build,
    "python39": python39.python39,
    "pytorch": pytorch.programs,
    **{name: partial(pytorch.programs_with, name) for name in pytorch.EXTRAS},
    "volcano": real_volcano.build,
}

if __name__ == "__main__":
    code = 0
    for name in sys.argv[1:]:
        try:
            INSTALLERS[name]()
        except (control_plane.NotInstalled, pytest.skip.Exception, subprocess.SubprocessError) as error:
            print(f"{name}: {error}")
            code = os.EX_UNAVAILABLE
    sys.exit(code)
