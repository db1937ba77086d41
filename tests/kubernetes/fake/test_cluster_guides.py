"""Check the settings and workflows in the pages on Kubernetes and Slurm, whose commands need a cluster to run."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.doc_pages import FENCE, ROOT

from ffd._cli.main import main
from ffd._config import settings

STEMS = re.compile(r"kubernetes.*|kueue|volcano|platforms|pods|slurm.*|from-sbatch|from-kubernetes|containers|nodes")
PAGES = sorted(path for path in (ROOT / "docs").glob("*/*.md") if STEMS.fullmatch(path.stem))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_the_settings_and_workflows_are_valid(page: Path) -> None:
    for kind, _, body in FENCE.findall(page.read_text()):
        if kind == "toml":
            settings.load(body, page.name)
        elif kind == "yaml" and "apiVersion" not in body:
            result = CliRunner().invoke(main, ["lint", "-"], input=body)
            assert result.exit_code == 0, result.output
