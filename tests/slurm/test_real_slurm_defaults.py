"""Runs build on each other by name on a real Slurm, and their tasks need no options to keep their work and values."""

import json

import pytest
from support.slurm.slurm_faults import SMALL, settings
from support.slurm.slurm_user import User, slurm_user, until

pytestmark = pytest.mark.full

TEXT = 'a  * "b" $HOME'
# A saved file counts as progress once the attempt has run for another minute.
TRAIN = """
if [ "$SEED" = 7 ] && [ ! -e "$FFD_CHECKPOINT_DIR/saved" ]; then
  echo weights > "$FFD_CHECKPOINT_DIR/saved"; sleep 85; exit 1
fi
touch file-that-a-pattern-would-match
set -- ${{ params.text }}
echo "arguments=$#:$1" >> "$FFD_OUTPUT"
echo "seed=$SEED" >> "$FFD_OUTPUT"
echo "model $SEED" > "$FFD_ARTIFACT_model"
"""
LM = {
    "name": "lm",
    "params": {"text": TEXT},
    "tasks": {
        "train": {
            "run": TRAIN,
            "checkpoint": {},
            "outputs": {"arguments": "string", "seed": "int"},
            "artifacts": {"model": {"path": "model", "store": True}},
            "resources": SMALL,
        }
    },
}
SCORE = """
echo "read $(cat new), $(cat prod), seed ${{ run.after_outputs.train.seed }} of $FFD_AFTER"
echo "outputs $FFD_AFTER_OUTPUTS"
printf 'argument <%s>\\n' ${{ run.after_outputs.train.arguments }}
echo "seed [${SEED-}]"
"""
INPUTS = {"new": "run:lm/train/model", "prod": "run:lm@prod/train/model"}
COMPARE = {"name": "compare", "tasks": {"score": {"run": SCORE, "inputs": INPUTS, "resources": SMALL}}}
WAITS = {
    "name": "waits",
    "tasks": {
        "failing": {"run": "sh -c 'exit 3' &\ntrue &\nwait\necho unreachable", "resources": SMALL},
        "healthy": {"run": "sleep 600 &\nkill $!\nwait", "resources": SMALL},
    },
}


def train(user: User, seed: int, causes: list[str]) -> None:
    """Run `lm` from a terminal that has `SEED`. Expect these causes of its attempts, with "" for a success."""
    user.ffd("submit", user.home / "lm.json", env=user.env | {"SEED": str(seed)})
    assert user.wait("lm") == "succeeded"
    assert user.causes("lm") == {("train", 0): causes}
    [task] = json.loads(user.ffd("describe", "lm", "-o", "json"))["tasks"]
    assert (task["outputs"]["arguments"], task["outputs"]["seed"]) == (f"1:{TEXT}", seed)


def test_each_new_model_is_compared_with_the_tagged_one() -> None:
    with slurm_user('[daemon]\nruntime = "slurm"\n' + settings("main")) as user:
        user.start_daemon()
        for workflow in (LM, COMPARE):
            (user.home / f"{workflow['name']}.json").write_text(json.dumps(workflow))
        user.submit(WAITS)
        train(user, seed=7, causes=["error", ""])
        user.ffd("set", "lm.1", "tag=prod")
        user.ffd("schedule", "set", "compare", user.home / "compare.json", "--on", "lm")
        train(user, seed=8, causes=[""])

        until(lambda: "compare.1" in user.ffd("ls"), "the triggered run")
        assert user.wait("compare.1") == "succeeded"
        logs = user.ffd("logs", "compare.1")
        for line in ("read model 8, model 7, seed 8 of lm.2", '"seed":8', f"argument <1:{TEXT}>", "seed []"):
            assert line in logs, logs

        assert user.wait("waits") == "failed"
        assert user.causes("waits") == {("failing", 0): ["error"], ("healthy", 0): [""]}
        assert "exit code 3" in user.ffd("why", "waits/failing")
        assert "unreachable" not in user.ffd("logs", "waits")
