"""Restore a real daemon after random work, and check that no execution is lost, skipped or taken for another.

    work ─► backup ─► more work ─► the database or the machine is lost ─► restore ─► more work
    era "before"      era "lost"                                                     era "after"

Every execution of a task draws a token that starts with its era, and writes it to its log, output, artifacts and curve,
and to a journal outside ffd. Set FFD_DAEMON_SOURCE to the source tree of another release to test that release's daemon.
"""

import contextlib
import json
import os
import random
import re
import shutil
import signal
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest
from support.backup.installation import ROOT, Installation, small_disk
from support.scripts import PYTHON
from support.servers.s3 import minio_server
from support.waiting import eventually

from ffd.plugins.runtime.local.supervisor import LOCK
from ffd.testing.postgres import new_database

SCRIPT = """
era=$(cat {home}/era); token=$era-$RANDOM$RANDOM$RANDOM
echo "$token $FFD_PROJECT/$FFD_RUN" >> {home}/journal
seq -f "$token %.0f" {lines}
{extra}
echo "$token end"; echo $token > stored; echo v=$token >> $FFD_OUTPUT
"""
EXTRAS = {
    "plain": "",
    "curve": f"{PYTHON} -c \"import ffd; ffd.progress(1, **{{'${{token//-/_}}': 1}})\"",
    "flaky": '[ $era != before ] || { echo "$token end"; exit 1; }',
    "running": "while [ ! -e {home}/gate ]; do sleep 0.1; done",
    "approved": "",
}
SECRET = "value-of-the-secret"


class Case(NamedTuple):
    """A scenario. `tool` is `ffd` or `own`, which stands for the database's own tool and `cp`."""

    seed: int
    store: str = "sqlite"
    place: str = "directory"  # of the blobs and the backups
    history: str = "local"  # local, cold or archive
    loss: str = "machine"
    fault: str = "none"  # during the backup and the restore: none, kill or full
    tool: str = "ffd"


class Work(NamedTuple):
    handle: str
    project: str
    kind: str
    lines: int


class Scenario:
    def __init__(self, case: Case, site: Installation, destination: str) -> None:
        self.case, self.site, self.destination, self.home = case, site, destination, site.home
        self.random = random.Random(case.seed)

    def ffd(self, work: Work, command: str, *words: object, **options):
        return self.site.ffd(*command.split(), *words, project=work.project, **options)

    def submit(self, kind: str, *, expires: bool = False) -> Work:
        project, lines = self.random.choice(("one", "two")), self.random.choice((1, 300, 30_000))
        script = SCRIPT.format(home=self.home, lines=lines, extra=EXTRAS[kind].replace("{home}", str(self.home)))
        task = {
            "run": f"{script}# {self.random.random()}",
            "outputs": {"v": "string"},
            "artifacts": {"stored": {"path": "stored", "store": True}},
            "secrets": {"KEY": "api/key"},
            "cache": kind == "flaky",
            "retry": {"max": 1, "backoff": "1ms"} if kind == "running" else 0,
            **({"approve": ["user:" + self.site.json("whoami")["name"]]} if kind == "approved" else {}),
        }
        fields = {"ttl": "1ms"} if expires else {}
        work = Work(self.site.submit("w", {"t": task}, project, code="code", **fields), project, kind, lines)
        if kind == "running":
            eventually(
                lambda: f" {lines}\n" in self.ffd(work, "logs", work.handle, code=None).stdout, what="a task's output"
            )
        return work

    def some_work(self, kinds: list[str], *, may_expire: bool = False) -> list[Work]:
        kinds = kinds + self.random.choices(["plain", "curve", "flaky"], k=self.random.randrange(3))
        self.random.shuffle(kinds)
        return [self.submit(kind, expires=may_expire and kind in ("plain", "curve")) for kind in kinds]

    def wait(self, works: list[Work]) -> None:
        for work in works:
            self.ffd(work, "wait", work.handle, "--timeout", "100s", code=None)

    def push(self, works: list[Work]) -> None:
        """Let the workflows that have failed or are waiting continue, and wait until all of them have ended."""
        for work in works:
            if work.kind == "approved":
                self.ffd(work, "approve", f"{work.handle}/t")
            elif work.kind == "flaky":
                self.wait([work])
                self.ffd(work, "retry", work.handle, "--yes")
        self.wait(works)

    def view(self, work: Work) -> dict[str, object]:
        """Return all that a user can read of a finished workflow."""
        item = json.loads(self.ffd(work, "items", f"{work.handle}/t", "-o", "json").stdout)[0]
        view = {
            "outputs": item.get("outputs"),
            "log": self.ffd(work, "logs", work.handle).stdout,
            "curve": self.ffd(work, "metrics", work.handle, "-o", "csv", code=None).stdout,
            "events": self.ffd(work, "events", work.handle, "--export").stdout,
        }
        if item["state"] == "succeeded":
            self.ffd(work, "artifact get", f"{work.handle}/t", "stored", "download", "--force")
            view["artifact"] = Path("download").read_text()
        return view

    def check_execution(self, work: Work, eras: tuple[str, ...]) -> None:
        """Check that everything about a workflow's result comes from one real execution in one of these eras."""
        view = self.view(work)
        token = (view["outputs"] or {}).get("v", "none")
        assert token.startswith(eras), f"{work} has the result {token}"
        journal = (self.home / "journal").read_text()
        own = set(re.findall(rf"^((?:before|after)-\d+) {work.project}/{re.escape(work.handle)}$", journal, re.M))
        shown = set(re.findall(r"\b(?:before|lost|after)-\d+", view["log"]))  # of all attempts
        assert token in shown and shown <= own, f"the log of {work} has {shown}, but its executions are {own}"
        is_whole = re.findall(rf"{token} (\w+)", view["log"]) == [*map(str, range(1, work.lines + 1)), "end"]
        assert is_whole, f"the log of {work} is not what {token} printed"
        assert view["artifact"] == f"{token}\n"
        curves = set(re.findall(r"[a-z]+_\d+", view["curve"]))
        assert curves == ({token.replace("-", "_")} if work.kind == "curve" else set()), work

    def run(self) -> None:
        site, case = self.site, self.case
        (self.home / "code").mkdir()
        (self.home / "code/main.py").touch()
        (self.home / "era").write_text("before")
        site.start()
        site.ffd("secret", "set", "api/key", project="one", input=SECRET)
        site.ffd("secret", "set", "api/key", "--mine", project="two", input=SECRET)
        finished = self.some_work(["curve", "flaky"], may_expire=case.history == "archive")
        self.wait(finished)
        if self.random.random() < 0.5 and case.tool == "ffd":
            self.back_up()  # so that the next backup is incremental
        if case.history == "archive" and self.random.random() < 0.5:
            eventually(lambda: site.json("ls", "--archived", "--all-projects"), what="the archive")
        views = {work: self.view(work) for work in finished}
        unfinished = [self.submit("running"), self.submit("approved")]
        unfinished += [self.submit("plain") for _ in range(self.random.randrange(3))]  # these race with the backup
        self.wait(unfinished[2 : self.random.randrange(2, 5)])
        self.back_up()
        self.wait(unfinished[2:])

        (self.home / "era").write_text("lost")
        if self.random.random() < 0.5:
            (self.home / "gate").touch()
            self.wait(unfinished[:1])
            (self.home / "gate").unlink()
        resumable = [work for work in (*finished, *unfinished) if work.kind in ("flaky", "approved")]
        self.push(resumable)
        self.wait(self.some_work(["curve", "plain"]))
        self.submit("running")
        self.lose()

        (self.home / "era").write_text("after")
        self.restore()
        for work, view in views.items():
            assert self.view(work) == view, f"{work} has changed"
        assert len(site.json("ls", "--all-projects")) <= len(finished) + len(unfinished)
        (self.home / "gate").touch()
        self.push(resumable)
        new = self.some_work(["curve", "plain"])
        self.wait(new + unfinished)
        for work in resumable + new:
            self.check_execution(work, ("after",))
        for work in set(unfinished) - set(resumable):
            self.check_execution(work, ("before", "after"))
        for project in ("one", "two"):
            assert site.ffd("logs", "--grep", "^lost-.* 1$", project=project, code=None).stdout == ""
        site.ffd("fsck")

    # ------------------------------------------------------------------------------------- what the operator does

    def back_up(self) -> None:
        if self.case.tool == "own":
            self._copy_by_hand()
            return
        command = ("backup", "create", self.destination, "--include-keys")
        with self._fault(command, self.home / "backups", "backups/packs/*/*"):
            pass
        self.site.ffd(*command)
        self.site.ffd("backup", "verify", self.destination)
        assert not any(SECRET.encode() in path.read_bytes() for path in self.home.glob("backups/packs/*/*"))

    def _copy_by_hand(self) -> None:
        copy, state = self.home / "copy", self.site.state
        copy.mkdir()
        with closing(sqlite3.connect(state / "ffd.db")) as db, closing(sqlite3.connect(copy / "ffd.db")) as target:
            db.backup(target)
        names = [name for name in ("runs", "blobs", "token.key", "secret.keys") if (state / name).exists()]
        subprocess.run(["cp", "-a", *names, copy], cwd=state, check=False, capture_output=True)  # files may vanish

    def lose(self) -> None:
        self.site.kill()
        if self.case.loss == "machine":
            self.kill_tasks()
            for path in self.site.state.iterdir():  # the directory itself may be a mount point
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        for path in self.site.state.glob("ffd.db*"):
            path.unlink()
        if self.case.store == "postgres":
            self.site.configure(postgres={"dsn": new_database("after_restore")})

    def kill_tasks(self) -> None:
        """Kill the supervisor and the tasks, which are the processes that have this state directory open."""
        runs = self.site.state / "runs"
        records = [path.read_text() for path in runs.glob("live/*")]
        groups = [int(match[1]) for text in records if "exit" not in text if (match := re.search(r"pid (\d+)", text))]
        with contextlib.suppress(OSError, ValueError):
            pid = int((runs / LOCK).read_text())
            if str(runs) in Path(f"/proc/{pid}/cmdline").read_text():
                os.kill(pid, signal.SIGKILL)
        for group in groups:
            with contextlib.suppress(OSError):
                if str(runs) in Path(f"/proc/{group}/environ").read_text():
                    os.killpg(group, signal.SIGKILL)

    def restore(self) -> None:
        site = self.site
        if self.case.tool == "own":
            names = os.listdir(self.home / "copy") if self.case.loss == "machine" else ["ffd.db"]
            subprocess.run(["cp", "-a", *names, site.state], cwd=self.home / "copy", check=True)
            site.start(*(["--accept-loss"] if (site.state / "high-water").exists() else []))
            return
        command = ("restore", self.destination, *(["--replace"] if self.case.loss == "database" else []))
        with self._fault(command, site.state, "state/restoring") as has_finished:
            if not has_finished:
                site.ffd(*command)
        site.start()

    @contextlib.contextmanager
    def _fault(self, command: tuple[str, ...], disk: Path, sign_of_progress: str):
        """Run a command once with the case's fault, and yield whether it has finished since."""
        has_finished = False
        if self.case.fault == "kill":
            before = set(self.home.glob(sign_of_progress))
            process = self.site.spawn(*command, stdout=subprocess.DEVNULL)
            signs = lambda: {*self.home.glob(sign_of_progress), *self.home.glob("tmp/ffd-backup-*/ffd.db")}  # noqa: E731
            eventually(lambda: process.poll() is not None or signs() - before)
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(self.random.random() * 0.2)
            process.kill()
            has_finished = process.wait() == 0
            if command[0] == "restore" and not has_finished and not (disk / "restoring").exists():
                # It was killed before or after all its work. `ffd fsck` cannot tell which, because empty tables pass.
                result = self.site.ffd(*command, code=None)
                assert result.exit_code == 0 or "would replace the" in result.stderr, result.output
                has_finished = True
        elif self.case.fault == "full":
            free = shutil.disk_usage(disk).free
            with (disk / "ballast").open("wb") as ballast:
                os.posix_fallocate(ballast.fileno(), 0, free - self.random.randrange(1, 30) * 4096)
            result = self.site.ffd(*command, code=7)
            assert "space" in result.stderr or "full" in result.stderr, result.stderr
            (disk / "ballast").unlink()
        yield has_finished


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with minio_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


def random_case(seed: int) -> Case:
    choose = random.Random(seed).choice
    store, place = choose(("sqlite", "postgres")), choose(("directory", "s3"))
    fault = choose(("none", "kill", "full") if place == "directory" else ("none", "kill"))
    tool = choose(("ffd", "own")) if (store, fault) == ("sqlite", "none") else "ffd"
    return Case(seed, store, place, choose(("local", "cold", "archive")), choose(("machine", "database")), fault, tool)


def as_parameter(case: Case, mark: pytest.MarkDecorator):
    marks = [mark]
    marks += [pytest.mark.postgres] if case.store == "postgres" else []
    marks += [pytest.mark.server] if case.place == "s3" else []
    return pytest.param(case, marks=marks, id="-".join(map(str, case)))


IN_CI = [
    Case(1, history="cold", fault="full"),
    Case(2, store="postgres", place="s3", history="cold", fault="kill"),
    Case(3, loss="database", tool="own"),
]
CASES = [as_parameter(case, pytest.mark.slow) for case in IN_CI]
CASES += [as_parameter(random_case(seed), pytest.mark.full) for seed in range(4, 10)]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("case", CASES)
def test_a_restore_keeps_the_past_and_never_reuses_a_lost_execution(case: Case, home: Path, request) -> None:
    tables: dict[str, dict] = {"local": {"allow_shared_store": True, "slot_count": 8}, "daemon": {"store": case.store}}
    destination = str(home / "backups")
    if case.store == "postgres":
        tables["postgres"] = {"dsn": new_database("original")}
        tables["daemon"]["lease_ttl_ms"] = 3_000
    if case.place == "s3":
        server = request.getfixturevalue("s3")
        tables["blobs"], tables["backup"] = (server.settings(f"{home.name}/{each}") for each in ("blobs", "backups"))
        destination = tables["backup"].pop("url")
        if case.tool == "own":
            del tables["backup"]
    if case.history != "local":
        tables["cold_logs"] = {"store": "blobs", "interval_ms": 100}
        tables["archive"] = {"enabled": case.history == "archive"}
    with contextlib.ExitStack() as stack:
        for name in ("state", "backups") if case.fault == "full" else ():
            stack.enter_context(small_disk(home / name, "100m"))
        site = Installation(home, os.environ.get("FFD_DAEMON_SOURCE", ROOT), **tables)
        scenario = Scenario(case, site, destination)
        stack.callback(scenario.kill_tasks)
        stack.enter_context(site)
        scenario.run()
