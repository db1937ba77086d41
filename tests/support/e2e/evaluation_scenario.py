"""Score each checkpoint of a small program through a cut save, a daemon crash and a rollback, on any runtime.

The program keeps one checkpoint, and follows the test's orders. Evaluations wait for a file, so they are slower.
"""

import json
from typing import Any

from support.e2e.incident_scenario import WAIT_S, Site
from support.waiting import eventually

TRAIN = """
while :; do
  until [ -e "$SHARED/order" ]; do sleep 0.1; done
  read action step score < "$SHARED/order"
  mkdir -p out/checkpoint-$step
  echo $score > out/checkpoint-$step/weights
  if [ $action = cut ]; then : > out/checkpoint-$step/state.json; rm "$SHARED/order"; kill -9 $$; fi
  echo {} > out/checkpoint-$step/state.json
  for old in out/*; do [ $old = out/checkpoint-$step ] || rm -r $old; done
  if [ $action = last ]; then rm "$SHARED/order"; exit; fi
  until [ $(stat -c %h out/checkpoint-$step/weights) = 2 ]; do sleep 0.1; done
  rm "$SHARED/order"
done
"""
EVALUATE = """
until [ -e "$SHARED/evaluate" ]; do sleep 0.1; done
echo "score=$(cat "${{ item.path }}/weights")" >> "$FFD_OUTPUT"
"""
EXPORT = 'cp "${{ tasks.eval.succeeded.item[argmax(tasks.eval.succeeded.outputs.score)].path }}/weights" "$SHARED/best"'


def check_each_checkpoint(site: Site) -> None:
    shared = site.shared / "each"
    (shared / "code").mkdir(parents=True)
    shared.chmod(0o777)  # Tasks may run as another user.

    def order(text: str) -> None:
        (shared / "next").write_text(f"{text}\n")
        (shared / "next").rename(shared / "order")
        eventually(lambda: not (shared / "order").exists(), what=text, timeout_s=WAIT_S)

    def scores() -> list[tuple[int, Any]]:
        items = json.loads(site.ffd("items", "each/eval", "-o", "json"))
        return [(each["values"]["item"]["step"], each.get("outputs", {}).get("score", each["state"])) for each in items]

    tasks = {
        "train": {"run": TRAIN, "retry": 1, "checkpoint": {"path": "out", "each": "checkpoint-*/state.json"}},
        "eval": {"run": EVALUATE, "foreach": "tasks.train.checkpoints", "max_parallel": 1, "outputs": {"score": "int"}},
        "export": {"run": EXPORT},
    }
    defaults = site.fields | {"env": {"SHARED": f"{site.mount}/each"}}
    file = shared / "code" / "each.json"
    file.write_text(json.dumps({"name": "each", "code": ".", "defaults": defaults, "tasks": tasks}))
    site.ffd("submit", file)
    order("save 10 7")
    order("cut 15 100")
    order("save 20 99")
    site.crash()
    order("save 30 98")
    (shared / "evaluate").touch()
    eventually(scores, [(10, 7), (20, 99), (30, 98)].__eq__, timeout_s=WAIT_S)
    assert "waiting for a checkpoint of train" in site.ffd("describe", "each")
    assert "Kept checkpoints" in site.ffd("describe", "each/train")

    order("save 20 3")
    order("last 40 5")
    site.ffd("wait", "each", "--timeout", f"{WAIT_S}s")
    assert scores() == [(10, 7), (20, "skipped"), (30, "skipped"), (20, 3), (40, 5)]
    assert (shared / "best").read_text() == "7\n"
