"""After an edit of any file, a cached Python task gives the result of a run by hand.

With `rerun_on_change: false`, it gives that result or a doubt that names the file.
"""

import os
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest
from support import effort
from support.e2e.recorded_reads import changed_files, hydra_env, library_env, write
from support.e2e.staging import submit_directory, succeed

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
# These read without Python's `open`, so the command names their paths. `CONVERT` turns a text into their format.
NATIVE = {
    "tableN.parquet": ("{}", "pq.read_table('tableN.parquet').to_pydict()"),
    "setN/day=1/a.parquet": ("{}", "pq.read_table('setN').to_pydict()"),
    "weightsN.safetensors": ("{}", "st.load_file('weightsN.safetensors')['x'].tolist()"),
    "modelN/model.safetensors": ("{}", "st.load_file('modelN/model.safetensors')['x'].tolist()"),
}
NATIVE_IMPORTS = "import numpy, pyarrow, pyarrow.parquet as pq, safetensors.numpy as st"
CONVERT = f"""{NATIVE_IMPORTS}, sys
for path in sys.argv[1:]:
    data = dict(x=numpy.array([int(open(path).read())]))
    pq.write_table(pyarrow.table(data), path) if path.endswith("parquet") else st.save_file(data, path)
"""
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

    def save(paths, value):
        write({path: texts[path].format(value) for path in paths})
        if kinds is NATIVE:
            subprocess.run([sys.executable, "-c", CONVERT, *paths], env={**os.environ, **env}, check=True)

    def name_of(path):
        return path.partition("/")[0] if kinds is NATIVE else path

    save(texts, 1)
    write({"conf/config.yaml": f"defaults: [{{model: m{chosen.get('conf/model/mN.yaml')}}}]"})
    write({"train.py": PROGRAM.format(header=header, expressions=expressions) + f"# {Path.cwd()}"})
    command = [sys.executable, "train.py"]
    if kinds is NATIVE:
        command += [name_of(path.replace("N", number)) for path, number in chosen.items()]
    tasks = {
        "t": {"command": command, "env": env or {}, "outputs": {"value": "string"}, "cache": {"files": ["train.py"]}}
    }
    tasks["rerun"] = tasks["t"] | {"cache": {}}
    tasks["t"]["cache"]["rerun_on_change"] = False
    if seed % 2:  # Otherwise, the key would cover the whole snapshot.
        tasks["rerun"]["cache"]["files"] = ["train.py"]
    fields = {"code": "."} if seed % 2 else {}
    assert succeed(runner, tasks, **fields).doubts == []

    stale_count = 0
    for path in rng.sample(sorted(texts), len(texts)):
        save([path], rng.randrange(10, 100))
        by_hand = subprocess.check_output(command, env={**os.environ, **(env or {}), "FFD_OUTPUT": "/dev/stdout"})
        cached = succeed(runner, tasks, **fields)
        assert by_hand.decode() == f"value={cached['rerun'].outputs['value']}\n", path
        if by_hand.decode() == f"value={cached['t'].outputs['value']}\n":
            assert cached.doubts == [], path
        else:
            assert changed_files(cached)["t"] == name_of(path)
            assert name_of(path) in cached["rerun"].why()
            stale_count += 1
        save([path], 1)
    assert stale_count == len(kinds)

    succeed(runner, tasks, **fields)
    unchanged = succeed(runner, tasks, **fields)
    assert unchanged.doubts == [] and all("cached result" in unchanged[name].why() for name in tasks)


@pytest.mark.ci_cases(1)
@effort.each_seed((0, 1), fresh=6)
def test_reads_of_the_standard_library(runner, seed):
    check_edits(runner, seed, PLAIN)


@pytest.mark.full
@pytest.mark.server
@effort.each_seed((0,), fresh=3)
def test_reads_of_hydra_and_pandas(runner, seed):
    check_edits(runner, seed, LIBRARIES, HYDRA, hydra_env())


@pytest.mark.full
@pytest.mark.server
@effort.each_seed((0, 1), fresh=2)
def test_reads_of_pyarrow_and_safetensors(runner, seed):
    env = library_env("pyarrow-safetensors", "pyarrow", "numpy", "pyarrow", "safetensors")
    check_edits(runner, seed, NATIVE, NATIVE_IMPORTS, env)
