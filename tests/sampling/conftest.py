"""The stand-in for the GPU driver, which the processes that a test starts find through their variables."""

import shutil

import pytest
from support.sampling import nvml_stand_in

from ffd.runner.sampling import gpus


@pytest.fixture(scope="session")
def library(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    if not shutil.which("cc"):
        pytest.skip("the stand-in for NVML needs a C compiler")
    return nvml_stand_in.build(tmp_path_factory.mktemp("nvml"))


@pytest.fixture
def driver(library: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """Install the stand-in, and let the program that reads it do so a hundred times a second."""
    for name, value in library.items():
        monkeypatch.setenv(name, value)
    faster = "import ffd.runner.sampling.nvml as n; n.INTERVAL_S, n.MAX_CPU_SHARE = 0.01, 1; main("
    monkeypatch.setattr(gpus, "START", gpus.START.replace("main(", faster))
    return library
