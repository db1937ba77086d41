"""Test the preparation of images before their tasks queue."""

import asyncio
from pathlib import Path

import pytest

from ffd.plugins.runtime.launch import Unstartable
from ffd.plugins.runtime.local.images import Images
from ffd.plugins.runtime.slurm.preparations import Preparations


def test_an_image_is_pulled_once_while_tasks_wait_for_it_and_again_for_later_tasks():
    pulled, work = [], []

    async def pull(image, lock):
        pulled.append(image)
        if pulled == ["flaky"]:
            raise Unstartable("the registry is down")

    def finish():
        while work:
            asyncio.run(work.pop(0))

    images, preparations = ["flaky", "", "good"], Preparations(pull, work.append, lambda: None)
    assert not preparations.is_done(images) and not preparations.is_done(images)
    assert "pulling the image flaky" in preparations.note()
    finish()
    assert preparations.is_done(images) and pulled == ["flaky", "good"]
    assert (preparations.error(images), preparations.error(["good"])) == ("the registry is down", "")
    preparations.keep_only({"good"})
    assert not preparations.is_done(images)
    finish()
    assert not preparations.error(images) and pulled == ["flaky", "good", "flaky"]


def test_an_existing_image_does_not_wait_for_the_pull_of_another(tmp_path, monkeypatch):
    async def scenario():
        pulling, done = asyncio.Event(), asyncio.Event()

        async def download(*_):
            pulling.set()
            await asyncio.Future()

        monkeypatch.setattr(Images, "_download", download)
        preparations = Preparations(Images("apptainer", str(tmp_path)).pull, asyncio.create_task, done.set)
        preparations.is_done(["large"])
        await pulling.wait()
        preparations.is_done([str(tmp_path)])
        await done.wait()
        assert preparations.is_done([str(tmp_path)]) and not preparations.is_done(["large"])

    asyncio.run(asyncio.wait_for(scenario(), 30))


@pytest.mark.process
@pytest.mark.parametrize(("suffix", "pulled"), [(":1.0@sha256:ab", "@sha256:ab"), ("@sha256:ab",) * 2, (":1.0",) * 2])
def test_an_image_with_a_tag_and_a_digest_is_pulled_by_its_digest(tmp_path, suffix, pulled):
    program, name = tmp_path / "apptainer", "localhost:5000/app"
    program.write_text('#!/bin/sh\nshift $(($# - 2)); printf %s "$2" > "$1"')
    program.chmod(0o700)
    images = Images(str(program), str(tmp_path))
    asyncio.run(images.pull(name + suffix, asyncio.Lock()))
    assert Path(images.path(name + suffix)).read_text() == f"docker://{name}{pulled}"
