"""A reader of multi-node.md and datasets.md runs a training on two nodes that reads a bucket and resumes."""

import re
import textwrap
from contextlib import closing
from pathlib import Path

import obstore
import pytest
from support import pytorch
from support.doc_pages import FENCE, ROOT, PageRunner
from support.e2e.index_settings import package_index
from support.servers.s3 import BUCKET, KEY, REGION, SECRET, minio_server

pytestmark = [pytest.mark.full, pytest.mark.server, pytest.mark.timeout(600)]

MULTI_NODE = (ROOT / "docs/how-to/multi-node.md").read_text().replace(" skip=needs-packages", "")
DATASETS = (ROOT / "docs/how-to/datasets.md").read_text()
DAEMON = "$ ffd daemon run --pretend 2x1:H100"
RUN = "    run: torchrun train.py\n"
CHECKS = """
```console
$ ffd logs train.1/train --rank 1
train#2:1 | rank 1 of 2 starts at step 50
train#2:1 | the data is 1,3
```
"""
READER = """
```yaml file=read.yaml
name: read
tasks:
  read:
    run: cat data/train.csv && grep -q new data/train.csv
{fields}```

```console exit=1
$ ffd run read.yaml
ffd: copying the input data instead of sharing it, ...
old rows
```
"""
RETRY = """
```console
$ ffd retry read --wait
new rows
```
"""


@pytest.fixture
def page(tmp_path: Path):
    with closing(PageRunner(tmp_path)) as runner:
        runner.environment |= pytorch.LOOPBACK
        runner.environment["PATH"] += f":{pytorch.programs()}"
        yield runner


@pytest.fixture
def server(tmp_path: Path):
    with minio_server(tmp_path) as server:
        yield server


def set_up_commands(tmp_path: Path) -> str:
    """Return the commands that start the guide's daemon and store the bucket's keys."""
    config = tmp_path / "ffd.toml"
    config.write_text(
        f'[python]\nindex_url = "{package_index(tmp_path / "index")}"\nenv = {{UV_PYTHON_DOWNLOADS = "never"}}\n'
    )
    values = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
    secrets = re.findall(r"^ffd secret set \w+/(\w+)$", DATASETS, re.MULTILINE)
    set_secrets = [f"$ python -c \"print('{values[name]}')\" | ffd secret set s3/{name}" for name in secrets]
    return "\n".join([f"{DAEMON} --config '{config}' &", *set_secrets])


def bucket_fields(endpoint: str) -> str:
    """Return the guide's fields for reading a bucket, indented for a task."""
    (fields,) = [body for _, _, body in FENCE.findall(DATASETS) if body.startswith("inputs:")]
    fields = fields.replace("//datasets/", f"//{BUCKET}/")
    fields = fields.replace("eu-central-1", f'{REGION}, AWS_ENDPOINT_URL: "{endpoint}"')
    return textwrap.indent(fields, "    ")


def test_the_training_reads_a_bucket_and_resumes(page: PageRunner, server, tmp_path: Path) -> None:
    obstore.put(server.client(), "digits/train.csv", b"1,3")
    guide = MULTI_NODE.replace(RUN, RUN + bucket_fields(server.endpoint))
    guide = guide.replace("\nfor step in", '\nprint("the data is", open("data/train.csv").read())\nfor step in')
    guide = guide.replace(f"{DAEMON} &", set_up_commands(tmp_path))
    page.run(guide + CHECKS)
    page.check_doubts()


def test_each_attempt_copies_the_current_objects_even_with_read_only(page: PageRunner, server, tmp_path: Path) -> None:
    fields = re.sub(r'"s3://.*"', r"{uri: \g<0>, read_only: true}", bucket_fields(server.endpoint))
    obstore.put(server.client(), "digits/train.csv", b"old rows\n")
    page.run(f"```console\n{set_up_commands(tmp_path)}\n```\n" + READER.format(fields=fields))
    obstore.put(server.client(), "digits/train.csv", b"new rows\n")
    page.run(RETRY)
    page.check_doubts()
