"""Test how the local runtime reads secrets, and that their values stay out of logs and reports."""

import asyncio
import json
import signal
from pathlib import Path
from random import Random

import msgspec
import pytest
from support.conformance.runtime_worlds import A, LocalWorld, in_loop, launch_of, run
from support.scripts import PYTHON

from ffd.core.limits import Limits
from ffd.core.spec import Resources, Task
from ffd.core.workflow.outputs import SECRET_MASK, read_outputs
from ffd.plugins.runtime.exit_report import parse_outputs
from ffd.plugins.runtime.local.files.secret_files import read_secret, secret_warning
from ffd.portable.masker import Masker, _url_pattern, _url_spellings, mask_outputs
from ffd.sdk.task_api.masking import hide_secrets, restore_secrets
from ffd.sdk.values import check_progress, encode_object, encode_output
from ffd.testing.conformance.runtime import Wish, opened

pytestmark = [pytest.mark.process, pytest.mark.safety, pytest.mark.slow]

VALUE = 'it\'s/a "töken"\\42'
SECRETS = {"KEY": "api/key"}


def store_secret(world: LocalWorld, value: str = VALUE) -> None:
    (world.directory / "secrets" / "api").mkdir(parents=True)
    (world.directory / "secrets" / "api" / "key").write_text(f"{value}\n")
    world.settings["secrets_dir"] = world.directory / "secrets"


def log_of(world: LocalWorld) -> str:
    return (world.state_dir / "runs" / f"{A.path()}.log").read_text()


@pytest.mark.parametrize("seed", range(20))
def test_masking_does_not_depend_on_how_the_stream_is_split(seed: int) -> None:
    """Use a small alphabet, so that secrets overlap and contain each other."""
    rng = Random(seed)
    for _ in range(30):
        values = ["".join(rng.choices("ab", k=rng.randint(6, 9))) for _ in range(rng.randint(1, 3))]
        data = "".join(rng.choices([*values, "a", "b", "ab", "\n"], k=30)).encode()
        cuts = sorted(rng.choices(range(len(data)), k=rng.randint(0, len(data))))
        masker = Masker(values)
        chunks = [masker.feed(data[start:end]) for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]
        masked = b"".join(chunks) + masker.finish()
        assert masked == Masker(values).finish(data)
        assert not any(value.encode() in masked for value in values)


def test_only_a_possible_start_of_a_secret_is_held_back() -> None:
    masker = Masker(["hunter22", "line one\n}\nline two\n", "short"])
    chunks = (b"50%\r", b"key=hun", b"ter22 short hun", b"gry }", b"line two")
    assert [masker.feed(chunk) for chunk in chunks] == [b"50%\r", b"key=", b"*** short ", b"hungry }", b"***"]


@in_loop
async def test_printed_secret_is_nowhere_in_the_state_directory(world: LocalWorld) -> None:
    store_secret(world)
    program = "import json, os, subprocess, urllib.parse as url; key = os.environ['KEY']"
    program += "; print(json.dumps(key), url.quote(key, '')); subprocess.run(['false', key], check=True)"
    script = f'printf %s "${{KEY:0:5}}"; echo "${{KEY:5}}" >&2; set -x; test -n "$KEY"; {PYTHON} -c "{program}"'
    exited = await run(world, launch_of(A, script=script, secrets=SECRETS))
    assert exited.exit_code == 1 and exited.tail.endswith("Command '['false', '***']' returned non-zero exit status 1.")
    assert log_of(world).startswith("***\n+ test -n '***'\n") and '\n"***" ***\n' in log_of(world)
    files = {*world.state_dir.rglob("*")} - {*world.state_dir.glob("runs/sdk-*/**/*")}  # ffd's own code has the letters
    assert not [path for path in files if path.is_file() and b"ken" in path.read_bytes()]


@in_loop
async def test_output_with_a_secret_is_discarded(world: LocalWorld) -> None:
    store_secret(world)
    exited = await run(world, launch_of(A, script='printf "n=x%s\nok=1" "$KEY" > "$FFD_OUTPUT"', secrets=SECRETS))
    task = Task("a", "run", outputs={"n": "string", "ok": "int"}, secrets=SECRETS)
    outputs, errors = read_outputs(task, exited.outputs, {}, Limits(), is_text=True)
    assert outputs == {"ok": 1} and str(errors["n"]).startswith("output n was discarded because it contains a secret;")


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize("gpus", [0, 1])
@pytest.mark.parametrize(
    ("script", "status"),
    [("exit 3", (3, 0)), ("kill -KILL $$", (-1, 9)), ("kill -PIPE $$", (-1, 13)), ("sleep 600 & (true &)", (0, 0))],
)
def test_masking_keeps_the_exit_status_and_the_whole_log(
    tmp_path: Path, script: str, status: tuple[int, int], gpus: int
) -> None:
    world = LocalWorld(tmp_path)
    store_secret(world)
    script = f"seq 100000; printf it; {script}"
    exited = asyncio.run(run(world, launch_of(A, script=script, secrets=SECRETS, resources=Resources(gpu_count=gpus))))
    assert (exited.exit_code, exited.signal) == status
    assert log_of(world).split() == [*map(str, range(1, 100_001)), "it"]


@in_loop
async def test_masked_program_gets_its_grace_period_after_a_daemon_restart(world: LocalWorld) -> None:
    store_secret(world)
    request = world.order(A, Wish(waits=True))
    script = f"""trap 'echo "saving $KEY"; trap - TERM; kill $$' TERM\n{request.script}"""
    async with opened(world) as watched:
        await watched.launch(msgspec.structs.replace(request, script=script, secrets=SECRETS))
        await world.ready(A, 0)
    async with opened(world) as watched:
        await watched.runtime.stop(A, 1, 60_000, "preempted")
        (exited,) = await watched.exits(A)
    assert exited.signal == signal.SIGTERM and "saving ***" in exited.tail


@pytest.mark.parametrize(
    ("content", "value", "warning"),
    [
        (b"s3cret\n", "s3cret", ""),
        (b"\xef\xbb\xbfs3cret\r\n", "s3cret", ""),
        (b"-BEGIN KEY-\nabcdef\n-END KEY-\n", "-BEGIN KEY-\nabcdef\n-END KEY-\n", ""),
        (b"s3cret \n", "s3cret ", "starts or ends with a space or an empty line"),
        (b"s3cret\n\n", "s3cret\n", "starts or ends with a space or an empty line"),
        (b"\n", "", "is empty"),
        (b"1234", "1234", "is not masked in logs"),
    ],
)
def test_secret_file_is_read_as_meant_or_causes_a_warning(
    tmp_path: Path, content: bytes, value: str, warning: str
) -> None:
    assert secret_warning(tmp_path, "key").startswith(f"secret key does not exist; write its value to {tmp_path}/key")
    (tmp_path / "key").write_bytes(content)
    assert read_secret(tmp_path, "key") == value
    actual = secret_warning(tmp_path, "key")
    assert actual.startswith(f"secret key {warning}") if warning else not actual


def test_sdk_hides_secrets_in_outputs_and_restores_them_in_checkpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FFD_SECRET_NAMES", "PIN,KEY")
    monkeypatch.setenv("PIN", "12")
    monkeypatch.setenv("KEY", VALUE)
    assert encode_output("12", "output n")[0] == '"12"'
    value = {"url": f"https://{VALUE}@host", "step": 12}
    assert json.loads(encode_output(value, "output n")[0]) == SECRET_MASK
    stored = hide_secrets(encode_object(value, "the checkpoint"))
    assert "ken" not in stored and restore_secrets(json.loads(stored)) == value


@in_loop
async def test_fields_of_a_json_secret_are_masked_in_the_log(world: LocalWorld) -> None:
    store_secret(world, '{"auth": {"keys": ["first line\\nhunter22"], "odd": "abcdef\\ud800"}}')
    script = 'echo "password: hunter22"; exit 1'
    exited = await run(world, launch_of(A, script=script, secrets=SECRETS))
    assert exited.tail == "password: ***"


@pytest.mark.parametrize(
    ("secret", "value", "is_kept"),
    [
        ("research", "/data/research/x", True),
        ("research", "research-v2", True),
        ("research", "research.txt", True),
        ("research", "login -p research", False),
        ("research", "The password is research.", False),
        ("research", "research", False),
        ("research", "db://me:research@host", False),
        ("research", "password = research", False),
        ("research1", "/data/research1/x", False),
        ("reSearch", "/data/reSearch/x", False),
        ("researching", "/data/researching/x", False),
    ],
)
def test_output_may_contain_a_secret_that_is_an_ordinary_word(
    monkeypatch: pytest.MonkeyPatch, secret: str, value: str, is_kept: bool
) -> None:
    monkeypatch.setenv("FFD_SECRET_NAMES", "KEY")
    monkeypatch.setenv("KEY", secret)
    assert json.loads(encode_output(value, "output n")[0]) == (value if is_kept else SECRET_MASK)
    masked = value if is_kept else value.replace(secret, SECRET_MASK)
    assert mask_outputs(f"n={value}\n".encode(), [secret]).decode() == f"n={masked}\n"


LOGIN = "ana\r\nhunter22\r\nresearch\r\n482913\r\n"
PEM = "-----BEGIN CERTIFICATE-----\nMIIBszCCAVmg\nc2VjcmV0cw==\n-----END CERTIFICATE-----\n"
CONFIG = '[default]\napiVersion: v1\nkind: Config\nclusters:\n  "type": "user",\n  token: x7Kq92Lm\npassword = letmein'


@pytest.mark.parametrize(
    ("secret", "exposing", "harmless"),
    [
        ("482913", [482913, 482913.0, {"pin": [482913]}, [482913] * 10], [4829130, 0.482913, -482913, [482913] * 11]),
        ("048290", [48290], [4829]),
        ("-12.3456", [-12.3456], [12.3456]),
        ("123456789012", [[*range(50_000), 123456789012]], [123456789013]),
        ("9007199254740993", [9007199254740993, 9007199254740993.0], [9007199254740994]),
        ("31415926535897932384626", [float("31415926535897932384626")], [1e22]),
        ("250000", ["250000"], [250000]),
        ("000001", ["000001"], [1, True]),
        ("12345", [], [12345]),
        (LOGIN, ["hunter22", ["p=hunter22&"], {"hunter22": 1}, "research", 482913], ["ana", "/data/research/x"]),
        (PEM, [PEM, "c2VjcmV0cw==", "key c2VjcmV0cw==", "key MIIBszCCAVmg"], [PEM.replace("c", "d").replace("M", "N")]),
        (
            CONFIG,
            [CONFIG, "bad line: token: x7Kq92Lm", "password = letmein\n"],
            ['[default]\napiVersion: v1\nkind: ConfigMap\nclusters: []\n"type": "user",'],
        ),
        ("pass=abc", ["x pass=abc y"], []),
    ],
    ids=lambda value: value[:12] if isinstance(value, str) else "",
)
def test_sdk_discards_a_number_or_line_of_a_secret_but_not_a_coincidence(
    monkeypatch: pytest.MonkeyPatch, secret: str, exposing: list[object], harmless: list[object]
) -> None:
    monkeypatch.setenv("FFD_SECRET_NAMES", "KEY")
    monkeypatch.setenv("KEY", secret)
    sent = [json.loads(encode_output(value, "output n")[0]) for value in (*exposing, *harmless)]
    assert sent == [SECRET_MASK] * len(exposing) + harmless


@pytest.mark.parametrize(
    "content",
    [
        b"pin=482913\nloss=0.14829137\nok=1\n",
        b'{"pin":482913,"loss":-0.1482913482913e-7,"ok":1}',
        b'\xef\xbb\xbf {\n "pin": "a\\" 482913",\n "loss": 482913.5, "ok": 1\n}\n',
    ],
)
def test_a_masked_number_discards_only_its_own_output_and_names_the_reason(content: bytes) -> None:
    task = Task("a", "run", outputs={"pin": "int", "loss": "float", "ok": "int"}, secrets=SECRETS)
    parsed = parse_outputs(mask_outputs(content, ["482913"]))
    outputs, errors = read_outputs(task, parsed.pairs, {}, Limits(), is_text=not parsed.are_json)
    assert outputs == {"ok": 1}
    assert [name for name, error in errors.items() if "because it contains a secret" in str(error)] == ["pin", "loss"]


def test_secret_is_masked_in_the_name_of_a_metric(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FFD_SECRET_NAMES", "KEY")
    monkeypatch.setenv("KEY", VALUE)
    assert check_progress(1, 2, {f"calls/{VALUE}": 3, "loss": 0.5}) == (1, 2, {"calls/***": 3, "loss": 0.5})


@pytest.mark.parametrize("seed", range(10))
def test_every_url_encoding_of_a_secret_is_masked_however_the_stream_is_split(seed: int) -> None:
    rng = Random(seed)
    for _ in range(20):
        value = f"k{''.join(rng.choices('a25%+/ ö', k=8))}z"
        ways = [
            (bytes([byte]), b"%%%02x" % byte, b"%%%02X" % byte, bytes([byte]).replace(b" ", b"+"))
            for byte in value.encode()
        ]
        data = b"50%% a+b ?p=%s&q=%s%%" % tuple(b"".join(map(rng.choice, ways)) for _ in "pq")
        cuts = sorted(rng.choices(range(len(data)), k=rng.randint(0, len(data))))
        masker = Masker([value])
        chunks = [masker.feed(data[start:end]) for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]
        assert b"".join(chunks) + masker.finish() == b"50% a+b ?p=***&q=***%"


@pytest.mark.parametrize(
    ("secret", "printed"),
    [
        ("q7Lw/9ZkT+rVb2Xe8Hn", "q7Lw/9ZkT%2BrVb2Xe8Hn"),
        ("correct horse&Battery9", "correct+horse%26Battery9"),
        ("correct horse battery", "correct+horse+battery"),
        ("postgresql://app:Tr0ub4dor-x91@db.example.com/main", "Tr0ub4dor-x91"),
        ('{"url": "redis://:p%40ssw0rd@cache:6379"}', "p@ssw0rd"),
    ],
)
def test_secret_from_a_url_is_masked_in_the_log(tmp_path: Path, secret: str, printed: str) -> None:
    world = LocalWorld(tmp_path)
    store_secret(world, secret)
    asyncio.run(run(world, launch_of(A, argv=("echo", f"p={printed}"), secrets=SECRETS)))
    assert log_of(world) == "p=***\n"


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("seed", range(5))
def test_skipping_the_secrets_that_a_chunk_cannot_contain_masks_no_less(seed: int) -> None:
    """Use text in which escapes are ambiguous, and compare with a search for every form."""
    rng, alphabet = Random(seed), "%%25ab+ \\xö"
    for _ in range(20):
        values = [f"{rng.choice('a2%')}{''.join(rng.choices(alphabet, k=6))}b" for _ in range(2)]
        masker = Masker(values)
        everything = _url_pattern(tuple(masker._forms))
        for _ in range(20):
            secret = b"".join(rng.choice(_url_spellings(byte)) for byte in rng.choice(masker._forms))
            data = b"%41" + "".join(rng.choices(alphabet, k=3)).encode() + secret + rng.choice((b"", b"5", b"\xff\\"))
            assert masker.finish(data) == everything.sub(b"***", data) != data
