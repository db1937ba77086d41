"""An index whose URL is the submitter's key selects the lock, although its login stays out of the run."""

import base64
import sys
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from support.e2e.team import team_daemon
from support.python_envs.tiny_wheels import publish

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.safety]

FILE = """\
name: w
tasks:
  main:
    python: {requirements: [low]}
    secrets: {UV_DEFAULT_INDEX: '@submitter'}
    run: python -c 'import low; print("version", low.VERSION)'
"""


class PrivateIndex(SimpleHTTPRequestHandler):
    def send_head(self):
        if b"madeup" in base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic ")):
            return super().send_head()
        return self.send_error(401)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[str]:
    publish(tmp_path / "stable", "low", "1.0")
    publish(tmp_path / "nightly", "low", "2.0")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(PrivateIndex, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def test_another_index_gets_another_lock_and_another_login_does_not(
    host: str, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
    with team_daemon(tmp_path_factory.mktemp("index")) as users:
        ana = users["ana"]
        ana.write({"w.yaml": FILE, "failing.yaml": f"{FILE.rstrip()}; false\n"})

        def index(login: str, path: str) -> tuple[str, str]:
            return "--env", f"UV_DEFAULT_INDEX=http://{login}@{host}/{path}"

        ana("run", "failing.yaml", *index("ana:madeup-1", "stable"), code=1)
        ana("retry", "w.1", "--with", "w.yaml", "--wait", "--yes")
        ana.run("w.yaml", *index("ana:madeup-2", "stable"))
        ana.run("w.yaml", *index("ana:madeup-2", "nightly"))
        ana.run("--from", "w.3", *index("ana:madeup-2", "stable"))
        for run, version in {"w.1": "1.0", "w.2": "1.0", "w.3": "2.0", "w.4": "1.0"}.items():
            assert f"version {version}" in ana("logs", f"{run}/main").stdout
        assert ana.tasks("w.2")["python_env"]["reused_from"]
        assert "madeup" not in ana("describe", "w.3", "--source").stdout + ana("logs", "w.3").stdout
