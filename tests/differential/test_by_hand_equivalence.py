"""A workflow gives the same results as its commands run by hand: at first, from the cache, and after `retry --with`."""

from collections.abc import Iterator
from random import Random

import pytest
from support import effort
from support.differential.by_hand import differences, run_by_hand
from support.differential.random_pipelines import FAILED_CODE, Artifact, Features, Pipeline, Stage, random_pipeline
from support.servers.s3 import BUCKET, KEY, REGION, SECRET, minio_server

pytestmark = pytest.mark.slow


def check(runner, workflow: str, pipeline: Pipeline, tmp_path) -> int:
    """Compare a workflow's results with those by hand, and return how many of them came from the cache."""
    expected = run_by_hand(pipeline, tmp_path, runner.index_url)
    actual = runner.results(workflow)
    assert actual.state == "succeeded", actual.causes
    found = differences({name: actual.tasks[name][1].get("seen") for name in expected}, expected)
    assert not found, "\n".join(found)
    return actual.reused_count


def check_with_edits(runner, tmp_path, rng: Random, features: Features) -> None:
    pipeline = random_pipeline(rng, features)
    check(runner, runner.submit_remotely(pipeline, tmp_path / "project"), pipeline, tmp_path)
    pipeline.edit(rng)
    check(runner, runner.submit_remotely(pipeline, tmp_path / "project"), pipeline, tmp_path)


@pytest.mark.ci_cases(1)
@effort.each_seed(range(4), fresh=12)
def test_a_run_and_a_cached_run_after_an_edit_equal_runs_by_hand(runner, tmp_path, seed):
    check_with_edits(runner, tmp_path, Random(seed), Features(index_url=runner.index_url, run_dir=True))


@pytest.mark.ci_cases(1)
@effort.each_seed(range(2), fresh=8)
def test_a_retry_with_an_updated_file_equals_a_run_by_hand(runner, tmp_path, seed):
    rng = Random(f"retry {seed}")
    pipeline = random_pipeline(rng, Features(index_url=runner.index_url))
    broken = rng.choice([stage for stage in pipeline.stages if not stage.allow_failure])
    broken.exit_code = FAILED_CODE
    workflow = runner.submit_remotely(pipeline, tmp_path / "project")
    assert runner.results(workflow).state == "failed"
    broken.exit_code = 0
    pipeline.edit(rng, ["param", "stage"])  # A retry keeps the results of older code, if the user agrees.
    runner.retry_remotely(workflow, pipeline, tmp_path / "project")
    check(runner, workflow, pipeline, tmp_path)


@pytest.fixture(scope="module")
def s3_variables(tmp_path_factory) -> Iterator[dict[str, str]]:
    with minio_server(tmp_path_factory.mktemp("s3")) as server:
        keys = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
        yield {**keys, "AWS_ENDPOINT_URL": server.endpoint, "AWS_REGION": REGION}


@pytest.mark.ci_cases(1)
@effort.each_seed(range(2), fresh=3)
def test_runs_that_copy_through_s3_equal_runs_by_hand(runner, tmp_path, s3_variables, seed):
    features = Features(s3=s3_variables, bucket=f"s3://{BUCKET}/{seed}", index_url=runner.index_url)
    check_with_edits(runner, tmp_path, Random(f"s3 {seed}"), features)


@pytest.mark.parametrize("code", ["", "."])
def test_a_gang_keeps_every_shard_and_no_deleted_file(runner, tmp_path, code):
    gang = Stage("gang", replicas=2, files={"out/gone": "x"}, deletes=["out/gone"])
    gang.artifact = Artifact("out", is_file=False, kind="store")
    pipeline = Pipeline(Features(), code, {}, [gang, Stage("last", inputs={"got": gang})])
    check(runner, runner.submit_remotely(pipeline, tmp_path / "project"), pipeline, tmp_path)
