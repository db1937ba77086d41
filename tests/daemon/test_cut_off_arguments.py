"""A submission warns about an `rm` with a substitution in its arguments."""

import json
from typing import Any

import pytest

from ffd.api.submit.job_scripts import job_scripts
from ffd.compiler.source import compile_source
from ffd.plugins.support.cut_off_arguments import cut_off_warnings

UNSAFE = "#!/bin/sh\nrm -r out/$(slow)"


@pytest.mark.parametrize(
    "script",
    [
        'rm -r "out/$(slow)"',
        "/bin/rm -r out/`slow`",
        "cd a && \\rm 'a;b' \"c)\" $((1 + 1)) \\\n  ${dir:-$(slow)}",
        "for i in 1; do LANG=C sudo -n rm $(slow); done",
        "clean() { rm a; rm $(slow); }",
        "case a in a) rm $(slow);; esac",
        "ssh node rm -r out/$(slow)",
        'ssh -p 22 "$node" "rm -r out/$(slow)"',
        "srun /bin/bash -euo pipefail -c 'cd a; rm -r \"out/$(slow)\"'",
        'sh -c "" && bash -lc "rm -r out/$(slow)"',
        r'sh -c "rm -r \"out/\$(slow)\""',
        'eval "rm -r out/$(slow)"',
        "ls | xargs rm -r out/$(slow)",
        "# it's old\ncat <<E\nit's\nE\n\trm $(slow)",
    ],
)
def test_a_substitution_in_the_arguments_gets_a_warning(script: str) -> None:
    assert len(cut_off_warnings("job.sh", script)) == 1


@pytest.mark.parametrize(
    "script",
    [
        'old=$(slow); rm -r "out/${old:?}"',
        'rm step$((i - 1)) "step$((i - 2))"',
        "sh -c 'rm a' $(date); sh -c 'echo rm $(a)'",
        "# sh -c 'rm $(slow)'",
        'ssh "$(leader)" "rm a"; echo "rm $(a)"',
        "grep -c 'rm $(slow)' job.sh",
        "rm a; echo $(date)",
        "rm a\necho $(date)",
        "rm a  # not $(this)",
        "# a; rm $(slow)",
        "rm '$(a)' \\`b \"\\$(c)\"",
        "docker rm $(docker ps -q); docker run --rm $(image); confirm $(a)",
        'echo rm $(a) "b; rm $(c)"',
        "echo $(rm -v a) $(date)",
        "cat <<E\nrm $(slow)\nE",
    ],
)
def test_other_commands_get_none(script: str) -> None:
    assert cut_off_warnings("job.sh", script) == []


@pytest.mark.parametrize(
    ("task", "name"),
    [
        ({"run": UNSAFE}, "the script of `a`"),
        ({"run": "sh -c \\\n'rm $(slow)\n'"}, "the script of `a`"),
        ({"command": ["sh", "-c", "echo 'a' \"b\"\nrm $(slow)"]}, "the script of `a`"),
        ({"command": ["sh", "-c", UNSAFE + " ${{ 1 + 1 }}"]}, "the script of `a`"),
        ({"sbatch": [f"--wrap={UNSAFE}"]}, "the script of `a`"),
        ({"run": ". ./job.sh", "inherit_env": True}, "job.sh"),
        ({"command": ["bash", "job.sh"]}, "job.sh"),
        ({"run": "sh own.sh", "files": {"own.sh": UNSAFE}}, "own.sh"),
        ({"sbatch": ["-N", "1", "job.sh"]}, "job.sh"),
    ],
)
def test_each_kind_of_script_gets_one_warning(task: dict[str, Any], name: str) -> None:
    scripts = job_scripts(compile_source(json.dumps({"tasks": {"a": task, "b": task}}).encode(), "w.json").spec.tasks)
    (warning,) = scripts.inline + scripts.warnings({"job.sh": UNSAFE.encode()}.get)
    assert warning.startswith(f"`rm` in line 2 of {name} could")
