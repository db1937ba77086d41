"""A result that JSON cannot hold is traced from the reader's error to its producer, which a retry reruns."""

from __future__ import annotations

from pathlib import Path

import pytest
from support.doc_pages import PageRunner

pytestmark = [pytest.mark.full, pytest.mark.process]

PAGE = """
```python file=flow.py
import ffd

@ffd.task
def predict() -> list[float]:
    return {0.5}

@ffd.task
def show(xs: list[float]) -> None:
    print(xs)

@ffd.workflow
def main():
    show.step(predict.step())
```

```console exit=1
$ ffd daemon run &
$ ffd run flow.py
```

```console
$ ffd why main/show
... predict succeeded without it: output result was discarded: it has the type builtins.set...
$ python -c "import pathlib; p = pathlib.Path('flow.py'); p.write_text(p.read_text().replace('{0.5}', '[0.5]'))"
$ ffd retry main --with flow.py --yes
warning: predict will run again, because a failed task reads an output that it did not set
$ ffd wait main
$ ffd logs main/show
show#2 | [0.5]
```
"""


def test_the_reader_gives_the_reason_and_a_retry_reruns_the_producer(tmp_path: Path) -> None:
    runner = PageRunner(tmp_path)
    try:
        assert runner.run(PAGE) == 7
    finally:
        runner.close()
