"""Use ffd on the test cluster as its ordinary user does: with a daemon on the login node and the command line."""

import json
import subprocess
import time
from collections import defaultdict
from contextlib import contextmanager

from support.servers.slurm import LOGIN, UID, kill, slurm_cluster

WAIT_S = 240
POLL_S = 0.5  # a poll runs a command or lists all processes, and several clusters run at once


class User:
    """The user of `cluster`. `settings` is the content of the configuration file."""

    def __init__(self, cluster, settings):
        self.cluster, self.home = cluster, cluster.home
        self.env = {"FFD_CONFIG": self.home / "ffd.toml", "FFD_STATE": self.home / "state"}
        self.env["FFD_CONFIG"].write_text(settings)
        self._children = []

    def ffd(self, *arguments, **options):
        return self.cluster.run("ffd", *arguments, **{"env": self.env, **options}).stdout

    def spawn(self, name, *argv, env=None):
        """Start a program on the login node, which ends with the cluster. Its output goes to `name`.log."""
        with (self.home / f"{name}.log").open("a") as log:
            command = self.cluster.command(*argv, env=self.env | (env or {}))
            self._children.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def start_daemon(self):
        log, loaded = self.home / "daemon.log", '"event": "loaded"'
        earlier_count = log.read_text().count(loaded) if log.exists() else 0
        self.spawn("daemon", "ffd", "daemon", "run", "--runtime", "slurm", "--config", self.env["FFD_CONFIG"])
        until(lambda: log.read_text().count(loaded) > earlier_count, "the daemon")

    def kill_daemon(self):
        [daemon] = [each for each in self.cluster.processes() if each.uid == UID and "--runtime" in each.command]
        kill(daemon.pid)

    def submit(self, workflow, directory=None):
        path = (directory or self.home) / f"{workflow['name']}.json"
        path.write_text(json.dumps(workflow))
        self.ffd("submit", path)

    def wait(self, name):
        """Wait for a workflow to end, and return its state."""
        self.ffd("wait", name, "--timeout", f"{WAIT_S}s", check=False, timeout_s=2 * WAIT_S)
        return json.loads(self.ffd("get", name, "-o", "json"))["state"]

    def events(self, name, kind):
        events = map(json.loads, self.ffd("events", name, "--export").splitlines())
        return [event for event in events if event["type"] == kind]

    def causes(self, name):
        """Return the causes of the ended attempts by task and item, with "" for a success."""
        causes, seen = defaultdict(list), set()
        for event in self.events(name, "attempt.ended"):
            item = event["task"], event.get("item") or 0
            assert (item, event["attempt"]) not in seen, f"an attempt ended twice: {event}"
            seen.add((item, event["attempt"]))
            causes[item].append((event["data"].get("cause") or {}).get("kind", ""))
        return causes

    def jobs(self, *options):
        """Return the IDs of ffd's jobs by their tokens, which end their names."""
        rows = map(str.split, self.cluster.run("squeue", "--noheader", "--format=%j %i", *options).stdout.splitlines())
        return {name.rpartition("-")[2]: job for name, job in rows if name.startswith("ffd-")}

    def occupy(self, *options):
        """Start a long job of another user, with these options of sbatch."""
        submit = "sbatch", "--job-name=other", "--mem=1G", "--time=600", "--output=/dev/null", "--wrap=sleep 36000"
        self.cluster.run(*submit, *options, as_root=True)
        until(lambda: not self.cluster.run("squeue", "-h", "--name=other", "--states=PD").stdout, "the other job")

    def leave_backfill_window(self, minutes):
        """Leave one node free for this long, until another user's job for all nodes starts."""
        self.occupy("--nodes=3", "--exclusive", f"--time={minutes}")
        large = "--job-name=large", "--nodes=4", "--exclusive", "--mem=1G", "--time=600", "--output=/dev/null"
        self.cluster.run("sbatch", *large, "--wrap=true", as_root=True)

    def jobs_count(self):
        """Return how many jobs have been submitted, according to the controller's log."""
        return (self.cluster.directory / "log" / f"{LOGIN}.out").read_text().count("submit_batch_job: JobId=")

    def wait_until_nothing_is_left(self):
        """Wait until Slurm has no job of ffd, and the compute nodes have no process of the user."""
        until(lambda: not self.jobs(), "the end of all jobs")
        until(lambda: all(p.uid != UID or p.host == LOGIN for p in self.cluster.processes()), "the last process")

    def report(self):
        """Describe the cluster for a failed test."""
        logs = [*self.home.glob("*.log"), *self.home.glob(".local/share/ffd/slurm/*/jobs/*/slurm.out")]
        parts = [f"{path}:\n{path.read_text()[-3000:]}" for path in logs]
        for argv in (("squeue", "--long"), ("ffd", "why", "@latest"), ("ffd", "describe", "@latest"), ("ffd", "nodes")):
            parts.append(self.cluster.run(*argv, env=self.env, check=False).stdout)
        return "\n".join(parts)


@contextmanager
def slurm_user(settings, conf=()):
    """Start a cluster, and yield its user. The daemon is not running yet."""
    user = None
    try:
        with slurm_cluster(conf) as cluster:
            user = User(cluster, settings)
            try:
                yield user
            except Exception as error:
                error.add_note(user.report())
                raise
    finally:
        for child in user._children if user else ():
            child.wait()


def until(condition, what):
    """Poll `condition` until its value is true, and return that value."""
    deadline_s = time.monotonic() + WAIT_S
    while not (value := condition()):
        assert time.monotonic() < deadline_s, f"timed out waiting for {what}"
        time.sleep(POLL_S)
    return value
