"""Run the example of batch-inference.md with its real model. Only the installation uses the network."""

import json
import os
from collections.abc import Callable
from pathlib import Path

import numpy as np

from support import pytorch
from support.doc_pages import FENCE, ROOT
from support.servers.lifecycle import installed, run

GUIDE = (ROOT / "docs/how-to/batch-inference.md").read_text()
FILES = {info.removeprefix(" file="): body for _, info, body in FENCE.findall(GUIDE) if info.startswith(" file=")}
MODEL = "sentence-transformers/all-MiniLM-L6-v2"
TEXTS = [f"Order {number} has shipped." for number in range(200)]
# Downloads the model, and computes the expected vectors without the guide's code.
REFERENCE = """
import sys, numpy, transformers
model, path, *texts = sys.argv[1:]
tokens = transformers.pipeline("feature-extraction", model, device="cpu")(texts)
means = numpy.array([numpy.mean(each[0], axis=0) for each in tokens])
numpy.save(path, means / numpy.linalg.norm(means, axis=1, keepdims=True))
"""


def install() -> list[Path]:
    """Return the directories of PyTorch, of Transformers, and of the model with s3fs and the expected vectors."""
    trainers = pytorch.programs_with("trainers")

    def download(path: Path) -> None:
        run(trainers / "python", "-m", "pip", "install", "--target", path / "packages", "s3fs")
        env = os.environ | {"HF_HUB_CACHE": str(path / "hub"), "HF_HUB_DISABLE_TELEMETRY": "1", **pytorch.LOOPBACK}
        run(trainers / "python", "-c", REFERENCE, MODEL, path / "expected.npy", *TEXTS, env=env)

    return [pytorch.programs().parent, trainers.parent, installed("embedding", "expected.npy", download)]


def task_env(directories: list[Path]) -> dict[str, str]:
    """Return the variables of a task that sees the result of `install` at these paths."""
    torch, trainers, model = directories
    return {
        "PATH": f"{torch}/bin:{os.defpath}",
        "PYTHONPATH": f"{model}/packages:{trainers}/{pytorch.SITE_PACKAGES}",
        "HF_HUB_CACHE": f"{model}/hub",
        "HF_HUB_OFFLINE": "1",
        "USER": "test",  # PyTorch needs a user name, and the test image has no /etc/passwd.
        **pytorch.LOOPBACK,
    }


def with_defaults(text: str, defaults: dict) -> str:
    """Add task defaults to the workflows in a part of the guide."""
    text = text.replace("\ncode: .\n", f"\ncode: .\ndefaults: {json.dumps(defaults)}\n")
    return text.replace("\n@ffd.workflow\n", f"\n@ffd.workflow(defaults={defaults!r})\n")


def write_project(directory: Path, defaults: dict, texts: list[str] = TEXTS) -> None:
    directory.mkdir(exist_ok=True)
    (directory / "texts.txt").write_text("\n".join(texts))
    for name, body in FILES.items():
        (directory / name).write_text(with_defaults(body, defaults))


def check_vectors(path: Path) -> None:
    np.testing.assert_allclose(np.load(path), np.load(install()[-1] / "expected.npy"), atol=1e-4)


def check_on_cluster(ffd: Callable[..., str], shared: Path, mount: str, defaults: dict) -> None:
    """Run the YAML workflow with two workers. With `defaults`, tasks see the directory `shared` at `mount`."""
    env = task_env([Path(mount, name) for name in pytorch.share(install(), shared)])
    write_project(shared / "project", {**defaults, "env": env})
    ffd("submit", shared / "project/embed.yaml", "-p", "workers=2")
    try:
        ffd("wait", "embed", "--timeout", "600s")
    except AssertionError as error:
        error.add_note(ffd("describe", "embed") + ffd("logs", "embed"))
        raise
    assert "200 of 200 values done" in ffd("describe", "embed")
    assert ffd("logs", "embed").count("loaded the model") in (1, 2)  # A slow worker may be skipped while it loads.
    ffd("artifact", "get", "embed/merge", "vectors", shared / "vectors.npy")
    check_vectors(shared / "vectors.npy")
