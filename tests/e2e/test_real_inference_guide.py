"""The commands of batch-inference.md give the model's own vectors, in a shared directory and in a bucket."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.doc_pages import PageRunner
from support.e2e.inference_scenario import GUIDE, TEXTS, check_vectors, install, task_env, with_defaults, write_project
from support.servers.s3 import BUCKET, KEY, REGION, SECRET, minio_server

pytestmark = [pytest.mark.full, pytest.mark.safety, pytest.mark.timeout(900)]

SMALLER = {"1600": str(len(TEXTS)), "workers: 4": "workers: 2", "range(4)": "range(2)", "//results/": f"//{BUCKET}/"}
KEYS = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
WITH_A_BAD_SHARD = """
```console exit=1
$ ffd run embed.yaml -p gpus=0 -p workers=2
```
```console
$ ffd describe embed
...199 of 200 values done...
$ ffd describe embed
...00007...
```
"""


@pytest.fixture
def page(tmp_path: Path) -> Iterator[PageRunner]:
    runner = PageRunner(tmp_path)
    runner.environment["PYTHONPATH"] += f":{install()[-1]}/packages"  # flow.py imports fsspec
    yield runner
    runner.close()


def check_run(page: PageRunner, run: str, artifact: str) -> None:
    page.run(f"```console\n$ ffd artifact get {run}/merge {artifact} ../{run}.npy\n```")
    check_vectors(page.home / f"{run}.npy")


def test_the_guide_produces_the_documented_output(page: PageRunner, tmp_path: Path) -> None:
    secrets = tmp_path / "config/ffd/secrets/s3"
    secrets.mkdir(parents=True, mode=0o700)
    for name, value in KEYS.items():
        (secrets / name).touch(mode=0o600)
        (secrets / name).write_text(value)
    guide = GUIDE
    for old, new in SMALLER.items():
        guide = guide.replace(old, new)
    with minio_server(tmp_path) as s3:
        aws = {"AWS_ENDPOINT_URL": s3.endpoint, "AWS_DEFAULT_REGION": REGION, "AWS_EC2_METADATA_DISABLED": "true"}
        page.run(with_defaults(guide, {"env": task_env(install()) | aws, "secrets": dict.fromkeys(KEYS, "s3")}))
        assert len(s3.client().list("embeddings").collect()) == len(TEXTS)
    for run, artifact in {"embed.1": "vectors", "embed.2": "result", "embed.3": "vectors"}.items():
        check_run(page, run, artifact)


def test_a_bad_shard_stops_no_other_and_a_corrected_input_replaces_all_results(page: PageRunner) -> None:
    write_project(page.home / "work", {"env": task_env(install())})
    texts = page.home / "work/texts.txt"
    correct = texts.read_bytes()
    texts.write_bytes(correct.replace(b"shipped", b"failed").replace(b"Order 7 ", b"\xff"))
    page.run(WITH_A_BAD_SHARD)
    texts.write_bytes(correct)
    page.run("```console\n$ ffd retry embed/split --with embed.yaml --yes --wait\n```")
    check_run(page, "embed.1", "vectors")


def test_ten_bad_shards_need_no_retry_and_are_all_named(page: PageRunner) -> None:
    work = page.home / "work"
    write_project(work, {"env": task_env(install())})
    lines = [b"\xff" if number % 20 == 7 else text.encode() for number, text in enumerate(TEXTS)]
    (work / "texts.txt").write_bytes(b"\n".join(lines))
    (work / "embed.yaml").write_text(
        (work / "embed.yaml").read_text().replace("checkpoint: true", "retry: 0\n    checkpoint: true")
    )
    names = ", ".join(f'"{number:05}"' for number in range(7, 200, 20))
    page.run(f"```console exit=1\n$ ffd run embed.yaml -p gpus=0 -p workers=2\n...all failed values: {names}...\n```")
    page.run("```console\n$ ffd describe embed\n...190 of 200 values done...\n```")
    loads = [log.read_bytes().count(b"loaded the model") for log in page.home.rglob("infer.*.log")]
    assert sorted(loads) in ([1, 1], [0, 1])  # A slow worker may be skipped while it loads.
    assert len(list(page.home.rglob("00*.npy"))) == 190
