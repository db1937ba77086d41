"""After an edit of any file, a cached Python task gives the result of a run by hand, or its doubt names the file."""

import os
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest
import uv
from support import effort
from support.e2e.recorded_reads import changed_files, write
from support.e2e.staging import submit_directory, succeed
from support.servers.lifecycle import installed, run

__all__ = ["submit_directory"]  # a fixture
pytestmark = [pytest.mark.slow, pytest.mark.safety]

# A file's path -> its text for a value, and the expression that reads the value. N numbers the files of a kind.
PLAIN = {
    "paramsN.json": ("{}", "json.load(open('paramsN.json'))"),
    "data/partN.txt": ("{}", "pathlib.Path('data/partN.txt').read_text()"),
    "package/moduleN.py": ("value = {}", "importlib.import_module('package.moduleN').value"),
    "shardsN/a": ("{}", "[open(path).read() for path in glob.glob('shardsN/*')]"),
    "childN": ("{}", "subprocess.check_output([sys.executable, '-c', 'print(open(\"childN\").read())'])"),
}
LIBRARIES = {
    "tableN.csv": ("x\n{}\n", "int(pandas.read_csv('tableN.csv').x[0])"),
    "conf/model/mN.yaml": ("layers: {}", "config.model.layers"),
}
PROGRAM = """
import glob, importlib, json, os, pathlib, subprocess, sys
{header}
def main(config=None):
    with open(os.environ["FFD_OUTPUT"], "a") as output:
        print("value=", [{expressions}], sep="", file=output)
main()
"""
HYDRA = "import hydra, pandas\n@hydra.main(version_base=None, config_path='conf', config_name='config')"


def check_edits(runner, seed, kinds, header="", env=None):
    rng = Random(seed)
    texts = {path.replace("N", number): text for path, (text, _) in kinds.items() for number in "01"}
    chosen = {path: rng.choice("01") for path in kinds}
    expressions = ", ".join(kinds[path][1].replace("N", number) for path, number in chosen.items())
    write({path: text.format(1) for path, text in texts.items()})
    write({"conf/config.yaml": f"defaults: [{{model: m{chosen.get('conf/model/mN.yaml')}}}]"})
    write({"train.py": PROGRAM.format(header=header, expressions=expressions) + f"# {Path.cwd()}"})
    command = [sys.executable, "train.py"]
    tasks = {
        "t": {"command": command, "env": env or {}, "outputs": {"value": "string"}, "cache": {"files": ["train.py"]}}
    }
    fields = {"code": "."} if seed % 2 else {}
    assert succeed(runner, tasks, **fields).doubts == []

    stale_count = 0
    for path in rng.sample(sorted(texts), len(texts)):
        write({path: texts[path].format(rng.randrange(10, 100))})
        by_hand = subprocess.check_output(command, env={**os.environ, **(env or {}), "FFD_OUTPUT": "/dev/stdout"})
        cached = succeed(runner, tasks, **fields)
        if by_hand.decode() == f"value={cached['t'].outputs['value']}\n":
            assert cached.doubts == [], path
        else:
            assert changed_files(cached) == {"t": path}
            stale_count += 1
        write({path: texts[path].format(1)})
    assert stale_count == len(kinds)


@pytest.mark.ci_cases(1)
@effort.each_seed((0, 1), fresh=6)
def test_reads_of_the_standard_library(runner, seed):
    check_edits(runner, seed, PLAIN)


@pytest.mark.full
@pytest.mark.server
@effort.each_seed((0,), fresh=3)
def test_reads_of_hydra_and_pandas(runner, seed):
    def install(path):
        options = ("--python", sys.executable, "--target", path / "site-packages", "--compile-bytecode")
        run(uv.find_uv_bin(), "pip", "install", *options, "hydra-core==1.*", "pandas")

    root = installed(f"hydra-pandas-{sys.implementation.cache_tag}", "site-packages/pandas/__init__.py", install)
    check_edits(runner, seed, LIBRARIES, HYDRA, {"PYTHONPATH": str(root / "site-packages")})
