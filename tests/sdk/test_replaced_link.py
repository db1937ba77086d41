"""Saving a directory that has replaced the link to the checkpoint directory."""

import contextlib
import os
from itertools import count
from pathlib import Path

import pytest

from ffd.portable.checkpoint_dir import CheckpointLink

OLD, NEW = {"step": "1", "old/a": "1", "both/a": "1"}, {"step": "2", "new/a": "2", "both/b": "2"}


class Killed(BaseException):
    pass


def test_next_attempt_has_the_old_or_the_new_files_wherever_the_save_was_killed(tmp_path: Path) -> None:
    for steps in count():
        shared, out, remaining = tmp_path / f"{steps}/shared", tmp_path / f"{steps}/out", iter(range(steps))
        for root, files in ((shared, OLD), (out, NEW)):
            for name, text in files.items():
                (root / name).parent.mkdir(parents=True, exist_ok=True)
                (root / name).write_text(text)

        def mortal(function, remaining=remaining):
            def call(*args, **kwargs):
                if next(remaining, None) is None:
                    raise Killed
                return function(*args, **kwargs)

            return call

        link, is_saved = CheckpointLink.at(str(out), str(shared)), False
        with pytest.MonkeyPatch.context() as patch, contextlib.suppress(Killed):
            for name in ("mkdir", "link", "rename", "fsync", "rmdir", "unlink"):
                patch.setattr(os, name, mortal(getattr(os, name)))
            is_saved = link.save_replacement("1", lambda: None)
        assert not link.recover()
        found = {str(path.relative_to(shared)): path.read_text() for path in shared.rglob("*") if path.is_file()}
        assert found == NEW or (found == OLD and not is_saved)
        if is_saved:
            assert steps > 15
            return
