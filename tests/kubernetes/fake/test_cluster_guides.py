"""Check the settings and workflows in the pages on Kubernetes and Slurm, whose commands need a cluster to run."""

import re
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.doc_pages import FENCE, ROOT
from support.kubernetes.launches import make_launch
from support.kubernetes.pod_settings import settings_of

from ffd.cli.main import main
from ffd.compiler.mistakes.variables import gang_variable_names
from ffd.core.spec import Gang, Resources
from ffd.host.config import settings
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of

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


def test_the_templates_of_the_operators_checklist_have_their_effect() -> None:
    page = (ROOT / "docs/how-to/from-kubernetes.md").read_text()
    (checklist,) = [body for kind, _, body in FENCE.findall(page) if kind == "toml"]
    configured = settings_of(checklist.removeprefix("[kubernetes]"))
    plain, root, kubectl = (
        pod_of(configured, make_launch(template=name, project="platform"), 0, {})["spec"]
        for name in ("", "root", "kubectl")
    )
    assert plain["securityContext"]["runAsUser"] == 1000 and not plain["automountServiceAccountToken"]
    assert "runAsUser" not in root["securityContext"]
    assert (kubectl["serviceAccountName"], kubectl["automountServiceAccountToken"]) == ("deployer", True)


@pytest.mark.parametrize("gpu_count", [0, 1, 8])
def test_a_gangs_pod_overrides_the_variables_that_get_a_warning(gpu_count: int) -> None:
    names = {*gang_variable_names("none", 1), "CUDA_VISIBLE_DEVICES", "HOME"}
    env = dict.fromkeys(names, "mine")
    launch = make_launch(gang=Gang(is_single=True), resources=Resources(gpu_count=gpu_count), env=env)
    actual = pod_of(settings_of(""), launch, 0, {})["spec"]["containers"][0]["env"]
    overridden = {each["name"] for each in actual if each["name"] in names and each["value"] != "mine"}
    assert overridden == gang_variable_names("none", gpu_count)
