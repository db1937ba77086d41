"""Compare runs in a daemon on virtual time: the archive, GPU models, and the limits for large runs."""

import hashlib
import io
import json
import random
import re
import zipfile

import msgspec
import pytest
from support.daemon.archive_site import ARCHIVE, Site, finished, without_threads
from support.daemon.world import failing, run, task

from ffd.core.model import Doubt, Node
from ffd.core.spec import Cache, Resources, Retry
from ffd.daemon.backend.diff import attempt_log, report, text_diff
from ffd.plugins.runtime.virtual.runtime import VirtualCluster
from ffd.portable import word_diff

__all__ = ["without_threads"]  # fixtures


def values(page):
    return [(each.kind, each.name, each.a, each.b) for each in page.differences]


def reasons(page, kind):
    return [each.reason for each in page.unknown if each.kind == kind]


async def snapshot(daemon, files):
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as archive:
        for path, content in files.items():
            archive.writestr(path, content)
    data = packed.getvalue()
    digest = hashlib.sha256(data).hexdigest()

    async def pieces():
        yield data

    await daemon.engine.project_blobs().write("default", digest, len(data), pieces())
    return digest


@run
async def test_archived_runs_compare_as_before_until_their_snapshots_are_gone():
    site = Site(ARCHIVE)
    site.cluster = VirtualCluster((Node("h", "H100", 8, slot_count=8), Node("a", "A100", 8, slot_count=8)))
    async with site.daemon() as daemon:
        runs = []
        for model, kind in (("H100", task), ("A100", failing)):
            gpus = Resources(gpu_count=1, gpu_types=(model,))
            fit = msgspec.structs.replace(kind("fit"), resources=gpus, retry=Retry(max_count=1))
            runs.append(await finished(daemon, fit, code=await snapshot(daemon, {"fit.py": f"# {model}\n"})))
        before = await daemon.engine.diff(*runs)
        assert values(before)[-4:] == [
            ("file", "fit.py", "", ""),
            ("attempts", "state", "succeeded", "failed"),
            ("attempts", "attempts", "1", "2 (2 error)"),
            ("gpu", "GPU model", "H100", "A100"),
        ]
        assert await site.sweep(daemon) == 2
    async with site.daemon() as daemon:
        assert (await daemon.engine.workflow(runs[0])).archived
        assert await daemon.engine.diff(*runs) == before
        for key in await site.blobs.keys("projects/"):
            await site.blobs.delete(key)
        after = await daemon.engine.diff(*runs)
        assert [each.name for each in after.differences if each.kind == "file"] == ["code snapshot"]
        assert reasons(after, "file") == ["the code snapshot of wf.1 is no longer stored"]


@run
async def test_the_result_for_large_runs_is_limited_and_counts_the_rest():
    tasks_count, files_count = 300, 500
    async with Site({}).daemon() as daemon:
        runs = []
        for side in "ab":
            files = {f"{index}.py": f"{side}\n" * 500 for index in range(files_count)}
            tasks = [task(f"t{index}", env={"SIDE": side}, image=side) for index in range(tasks_count)]
            runs.append(await finished(daemon, *tasks, code=await snapshot(daemon, files)))
        page = await daemon.engine.diff(*runs)
    listed = report.DIFFERENCES_COUNT
    assert page.omitted == {"definition": tasks_count - listed, "file": files_count - listed}
    (image,) = (each for each in page.differences if each.kind == "image")
    assert (len(image.tasks), image.task_count) == (report.TASKS_COUNT, tasks_count)
    assert len(msgspec.json.encode(page)) < 2 * text_diff.TOTAL_CHARS


@run
async def test_attempts_beyond_the_limit_are_unknown_rather_than_different():
    async with Site({}).daemon() as daemon:
        runs = [await finished(daemon, task("a")), await finished(daemon, task("a"))]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(attempt_log, "EVENTS_COUNT", 3)
            page = await daemon.engine.diff(*runs)
    assert page.differences == ()
    assert reasons(page, "attempts")[0] == "ffd cannot count those of wf.1, because it has more than 3 events"


@run
async def test_a_doubt_and_a_result_from_a_third_run_are_differences():
    cached = task("a", cache=Cache())
    async with Site({}).daemon() as daemon:
        first, second = await finished(daemon, cached), await finished(daemon, cached)
        fresh = await finished(daemon, cached, no_cache=True, doubts=(Doubt("submission", "a file is missing"),))
        assert (await daemon.engine.diff(first, second)).differences == ()
        page = await daemon.engine.diff(second, fresh)
    assert values(page) == [
        ("attempts", "doubt submission", "", "a file is missing"),
        ("attempts", "cache hits", "from wf.1", ""),
    ]
    assert [each.tasks for each in page.differences] == [(), ("a",)]


def patched(text, patch):
    """Apply the hunks of a unified diff to a text whose lines all end with a newline."""
    old, new, position = text.splitlines(), [], 0
    for line in patch.split("\n"):
        if header := re.fullmatch(r"@@ -(\d+),(\d+) .* @@", line):
            start = int(header[1]) - bool(int(header[2]))
            new += old[position:start]
            position = start
            continue
        if line[0] != "+":
            assert old[position] == line[1:]
            position += 1
        if line[0] != "-":
            new.append(line[1:])
    return "".join(f"{line}\n" for line in new + old[position:])


def test_a_patch_turns_the_first_text_into_the_second():
    rng = random.Random(0)
    for _ in range(300):
        old = [f"{rng.randrange(6)}\n" for _ in range(rng.randrange(30))]
        new = list(old)
        for _ in range(rng.randint(1, 3)):
            start = rng.randint(0, len(new))
            new[start : start + rng.randrange(3)] = ["x\n"] * rng.randrange(3)
        a, b = "".join(old), "".join(new)
        if a != b:
            assert patched(a, text_diff.Patches().write(a, b)) == b


def test_long_values_are_shortened_around_their_difference():
    a, b = text_diff.excerpts("x" * 5_000 + "old" + "y" * 5_000, "x" * 5_000 + "new" + "y" * 5_000)
    assert "old" in a and "new" in b and len(a) == len(b) < text_diff.LINE_CHARS


@pytest.mark.parametrize("seed", range(30))
def test_every_changed_word_of_a_long_value_or_line_is_shown(seed):
    rng = random.Random(seed)
    old = [word for index in range(rng.choice((30, 300, 3_000))) for word in (f"--opt{index}", "1")]
    new = list(old)
    changed = rng.sample(range(1, len(old), 2), rng.randint(1, 8))
    for index in changed:
        old[index], new[index] = f"old{index}x", f"new{index}x"
    if len(old) < word_diff.MATCHED_WORDS_COUNT and seed % 2:
        new.insert(0, "--added")
    a, b = text_diff.excerpts(json.dumps(old), json.dumps(new))
    patch = text_diff.Patches().write(" ".join(old) + "\n", " ".join(new) + "\n")
    _, removed, added = patch.split("\n")
    arguments = word_diff.changed_arguments(old, new)
    for index in changed:
        before, after = f"old{index}x", f"new{index}x"
        assert before in a and before in removed and after in b and after in added
        assert f"{old[index - 1]}: {before} -> {after}" in arguments
    assert max(map(len, (a, b, removed, added))) < 1_000


def test_changed_arguments_show_where_each_word_ends():
    assert word_diff.changed_arguments(["t", "a b"], ["t", "a", "b"]) == "'a b' -> a b"
    assert word_diff.changed_arguments(["t"], ["t", ""]) == "(none) -> ''"


def test_changes_beyond_the_limit_are_counted():
    a, _ = text_diff.excerpts("a" * 10_000, "b" * 10_000)
    assert a.endswith("(6,000 more characters are not shown)")
