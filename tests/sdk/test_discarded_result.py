"""A result that JSON cannot hold fails its task, which keeps its model and runs again after a correction."""

from pathlib import Path

import pytest
from support.doc_pages import PageRunner

pytestmark = [pytest.mark.full, pytest.mark.process]

PAGE = """
```python file=flow.py
import ffd

@ffd.task
def predict() -> tuple[ffd.Pickled[str], list[float]]:
    return "model", {0.5}

@ffd.task
def show(xs: list[float]) -> None:
    print(xs)

@ffd.workflow
def main():
    show.step(predict.step()[1])
```

```console exit=1
$ ffd daemon run &
$ ffd run flow.py
```

```console
$ ffd why main/predict
... the program succeeded, but output result_1 was discarded: it has the type builtins.set...
$ ffd artifact get main/predict result_0 kept
$ python -c "import pathlib; p = pathlib.Path('flow.py'); p.write_text(p.read_text().replace('{0.5}', '[0.5]'))"
$ ffd retry main --with flow.py --yes
$ ffd wait main
$ ffd logs main/show
...[0.5]
```
"""


def test_the_task_fails_with_its_artifacts_kept(tmp_path: Path) -> None:
    runner = PageRunner(tmp_path)
    try:
        assert runner.run(PAGE) == 8
    finally:
        runner.close()
