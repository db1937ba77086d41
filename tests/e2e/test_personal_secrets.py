"""A personal secret reaches only code that its owner has chosen, and a project's secret is not replaced unawares."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from support.e2e.team import User, team_daemon

from ffd.daemon.backup.database import read_contents

pytestmark = [pytest.mark.slow, pytest.mark.safety]

VALUES = {name: f"made-up value of {name}" for name in ("ana", "bo", "project")}
SCRIPT = 'echo "key=$KEY"; printf %s "$KEY" | sha256sum'
Users = dict[str, User]


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("personal")


@pytest.fixture(scope="module")
def users(home: Path) -> Iterator[Users]:
    """Yield a team whose project has the secret `hub/key`. Ana also has a personal one, and Bo has none."""
    with team_daemon(home) as users:
        put(users["ana"], "hub/key", VALUES["project"])
        put(users["ana"], "hub/key?mine=true", VALUES["ana"])
        yield users


def http(user: User, method: str, path: str, body: dict[str, str] | None = None) -> Any:
    headers = {"Authorization": f"Bearer {user.env['FFD_TOKEN']}", "Content-Type": "application/json"}
    separator = "&" if "?" in path else "?"
    url = f"{user.env['FFD_ADDRESS'].replace('grpc', 'http')}/api/v1/secrets{path}{separator}project=a"
    request = urllib.request.Request(url, json.dumps(body).encode() if body else None, headers, method=method)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        return json.load(response)


def put(user: User, name: str, value: str) -> Any:
    return http(user, "PUT", f"/{name}", {"value": value})


def file(user: User, name: str, secret: str = "hub/key", then: str = "true", **fields: Any) -> str:
    task = {"secrets": {"KEY": secret}, "run": f"{SCRIPT}; {then}", **fields}
    user.write({f"{name}.json": json.dumps({"name": name, "ttl": "never", "tasks": {"main": task}})})
    return f"{name}.json"


def used(user: User, ref: str) -> str:
    """Return whose value a task has used."""
    log = user("logs", ref).stdout
    assert "key=***" in log
    (name,) = [name for name, value in VALUES.items() if sha256(value.encode()).hexdigest() in log]
    return name


def listed(user: User, name: str, *options: str) -> list[str]:
    pages = json.loads(user("secret", "ls", "-o", "json", *options).stdout)
    return [page["owner"] for page in pages if page["name"] == name]


def test_a_run_and_a_repeat_get_their_submitters_secret(users: Users) -> None:
    ana, bo = users["ana"], users["bo"]
    ana.run(file(ana, "plain"))
    bo.run("--from", "plain.1")
    ana.run("--from", "plain.1")
    assert [used(bo, f"plain.{number}") for number in (1, 2, 3)] == ["ana", "project", "ana"]


def test_a_colleague_can_retry_the_run_but_not_change_or_enter_it(users: Users) -> None:
    ana, bo = users["ana"], users["bo"]
    ana("run", file(ana, "guarded", then="false"), code=1)
    bo.write({"keyless.yaml": "name: guarded\ntasks: {main: {run: 'true'}}"})
    for update in (file(bo, "guarded"), "keyless.yaml"):
        assert "personal keys of ana" in bo("retry", "guarded.1", "--with", update, "--yes", code=4).stderr
    bo("retry", "guarded.1", "--wait", "--yes", code=1)
    assert used(bo, "guarded.1/main#2") == "ana"
    assert "exec permission" in bo("shell", "guarded.1/main", "--", "true", code=4).stderr
    assert "exec permission" in bo("cp", "guarded.1/main:.", "copy", code=4).stderr
    assert ana("shell", "guarded.1/main", "--", "sh", "-c", "echo $KEY").stdout.strip() == VALUES["ana"]


def test_a_colleague_cannot_restart_the_run_with_their_file_or_move_its_wait(users: Users) -> None:
    ana, bo = users["ana"], users["bo"]
    ana("submit", file(ana, "busy", then="sleep 600"))
    ana("submit", file(ana, "waiting"), "--after", "busy.1")
    bo.run(file(bo, "other"))
    assert "personal keys of ana" in bo("restart", "busy.1", "--with", file(bo, "busy"), code=4).stderr
    assert "personal keys of ana" in bo("set", "waiting.1", "after=other.1", code=4).stderr
    ana("cancel", "waiting.1", "busy.1")


def test_a_retry_gets_a_secret_that_was_stored_after_the_submission(users: Users) -> None:
    ana, bo = users["ana"], users["bo"]
    put(ana, "late/key", VALUES["project"])
    needs_own = f'[ "$KEY" != "{VALUES["project"]}" ]'
    ana("run", file(ana, "late", "late/key", needs_own, cache=True), code=1)
    put(ana, "late/key?mine=true", VALUES["ana"])
    ana("retry", "late.1", "--wait", "--yes")
    assert used(ana, "late.1/main#2") == "ana"
    bo("run", "--from", "late.1", code=1)  # The result is not cached for Bo.


def test_a_colleagues_code_never_gets_a_secret_that_is_stored_later(users: Users) -> None:
    ana, bo = users["ana"], users["bo"]
    put(ana, "trap/key", VALUES["project"])
    ana("run", file(ana, "trap", "trap/key", "false"), code=1)
    bo("retry", "trap.1", "--with", file(bo, "trap", "trap/key", "exit 3"), "--wait", "--yes", code=1)
    assert "last retried trap.1" in ana("shell", "trap.1/main", "--", "true", code=4).stderr
    put(ana, "trap/key?mine=true", VALUES["ana"])
    ana("retry", "trap.1", "--wait", "--yes", code=1)
    assert "do not get your personal trap/key" in ana("run", "--from", "trap.1", code=1).stderr
    assert used(ana, "trap.1/main#3") == used(ana, "trap.2") == "project"
    assert ana("shell", "trap.1/main", "--", "sh", "-c", "echo $KEY").stdout.strip() == VALUES["project"]


@pytest.mark.parametrize("cache", [True, {"key": ["one"]}], ids=["all", "key"])
def test_a_result_is_cached_for_the_owner_of_its_secret(users: Users, cache: object) -> None:
    name = f"cached-{type(cache).__name__}"

    def is_reused(user: User) -> bool:
        run = user.run(file(user, name, cache=cache))["handle"]
        return bool(json.loads(user("items", f"{run}/main", "-o", "json").stdout)[0]["reused_from"])

    assert [is_reused(users[name]) for name in ("ana", "bo", "ana")] == [False, False, True]
    assert is_reused(users["both"].at(users["both"].directory, FFD_PROJECT="a"))  # Bo has used the project's secret.


def test_a_schedule_gives_personal_secrets_only_to_the_user_who_set_it(users: Users) -> None:
    ana, bo = users["ana"], users["bo"]

    def run(user: User) -> str:
        handle = user("schedule", "run", "nightly").stdout.strip()
        user("wait", handle)
        return used(user, handle)

    ana("schedule", "set", "nightly", file(ana, "nightly"), "--cron", "@yearly")
    assert (run(ana), run(bo)) == ("ana", "project")
    bo("schedule", "set", "nightly", file(bo, "nightly"), "--cron", "@yearly", "--yes")
    assert run(ana) == "project"
    bo("schedule", "pause", "nightly")
    assert "bo set this schedule" in ana("schedule", "resume", "nightly").stderr
    assert run(ana) == "project"
    ana("schedule", "set", "nightly", "nightly.json", "--cron", "@yearly", "--yes")
    assert run(ana) == "ana"


def test_replacing_or_deleting_a_colleagues_value_needs_yes(users: Users) -> None:
    ana, bo = users["ana"], users["bo"]
    put(ana, "shared/key", "the first value")
    put(ana, "shared/key", "the second value")
    with pytest.raises(urllib.error.HTTPError, match="409") as refused:
        put(bo, "shared/key", "the third value")
    with refused.value:
        error = refused.value.read().decode()
    assert "was set by ana" in error and "--mine" in error
    assert "was set by ana" in bo("secret", "rm", "shared/key", code=7).stderr
    assert put(bo, "shared/key?force=true", "the third value")["updated_by"] == "bo"
    ana("secret", "rm", "shared/key", "--yes")
    assert not listed(ana, "shared/key")


def test_only_the_owner_and_admins_list_and_delete_a_personal_secret(users: Users) -> None:
    ana, bo, admin = users["ana"], users["bo"], users["owner"]
    for user in (ana, bo):
        put(user, "listed/key?mine=true", "a personal value")
    assert "still get your personal" in put(ana, "listed/key", "the shared value")["warnings"][0]
    assert [listed(user, "listed/key") for user in (ana, users["reader"], admin)] == [
        ["", "ana"],
        [""],
        ["", "ana", "bo"],
    ]
    assert listed(admin, "listed/key", "--mine") == []
    assert {page["owner"] for page in http(bo, "GET", "?mine=true")["secrets"]} == {"bo"}
    assert "only an admin" in bo("secret", "rm", "listed/key", "--user", "ana", code=4).stderr
    assert "listed/key in a" in admin("user", "block", "bo").stderr
    admin("secret", "rm", "listed/key", "--user", "bo")
    admin("user", "unblock", "bo")
    assert "bo has no personal secret" in bo("secret", "rm", "listed/key", "--mine", code=6).stderr
    assert http(ana, "DELETE", "/listed/key?mine=true")["owner"] == "ana"
    assert listed(admin, "listed/key") == [""]


def test_a_rotation_encrypts_personal_secrets_again(users: Users, home: Path) -> None:
    (database,) = home.rglob("*.db")
    before = read_contents(database).secret_key_ids
    users["owner"]("secret", "rotate")
    assert before and before.isdisjoint(read_contents(database).secret_key_ids)
    (key_file,) = home.rglob("secret.keys")
    key_file.write_text(key_file.read_text().split()[0])
    users["ana"].run(file(users["ana"], "rotated"))
    assert used(users["ana"], "rotated.1") == "ana"


def test_a_reused_idempotency_key_names_the_colleague_and_opens_nothing(users: Users) -> None:
    ana, bo = users["ana"], users["bo"]
    assert "submitted by" not in ana("submit", file(ana, "keyed"), "--idempotency-key", "today").stderr
    again = bo.at(ana.directory)("submit", "keyed.json", "--idempotency-key", "today")
    assert again.stdout == "keyed.1\n" and "keyed.1 was submitted by ana" in again.stderr
    assert "exec permission" in bo("shell", "keyed.1/main", "--", "true", code=4).stderr


def test_the_history_explains_the_rows(users: Users, home: Path) -> None:
    users["owner"]("fsck", "--state", home / "d")
