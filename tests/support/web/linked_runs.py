"""Runs that build on each other through a tag, an input and a triggered schedule."""

import json

from support.waiting import eventually

TRAIN = {"run": "echo weights > model.txt", "artifacts": {"model": {"path": "model.txt", "store": True}}}
SCORE = {"inputs": {"new.txt": "run:lm/train/model", "prod.txt": "run:lm@prod/train/model"}, "run": "cat *.txt"}


def run_linked(site):
    """Run `lm.1`, which gets the tag `prod`, and `lm.2`, which triggers `judge.1`. That reads both models."""
    lm = {"name": "lm", "tasks": {"train": TRAIN}}
    site.run(lm)
    (site.directory / "judge.json").write_text(json.dumps({"name": "judge", "tasks": {"score": SCORE}}))
    for words in ("set lm.1 tag=prod", "schedule set judge judge.json --on lm"):
        done = site.ffd(*words.split())
        assert done.returncode == 0, done.stderr
    site.run(lm)
    eventually(lambda: site.ffd("wait", "judge.1").returncode == 0)
