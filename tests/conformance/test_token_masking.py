"""No log has a usable task token, however the program's output is split."""

import asyncio
import os
import random
from base64 import urlsafe_b64encode
from pathlib import Path

import pytest
from support.conformance.runtime_worlds import A, LocalWorld, launch_of, log_of, run

from ffd.api.auth.authz import TokenMinter
from ffd.plugins.runtime.local import supervisor_client
from ffd.portable.masker import TokenMasker, log_masker
from ffd.testing.conformance import runtime
from ffd.testing.conformance.runtime import attempt_of

pytestmark = pytest.mark.safety

MINTER = TokenMinter(b"k" * 32, lambda: 1_000.0)


def masked(token: str) -> str:
    return token.rpartition(".")[0] + ".***"


def pod_token(rng: random.Random) -> str:
    claims = f'{{"aud":["ffd.task"],"exp":{rng.randrange(10**10)},"kubernetes.io":"{"x" * 500}"}}'.encode()
    parts = (b'{"alg":"RS256","kid":"%d"}' % rng.randrange(1000), claims, rng.randbytes(256))
    return b".".join(urlsafe_b64encode(part).rstrip(b"=") for part in parts).decode()


@pytest.mark.parametrize("seed", range(40))
def test_only_signatures_change_and_nothing_is_held_back(seed: int) -> None:
    rng = random.Random(seed)
    tokens = [pod_token(rng) if seed % 2 else MINTER.mint(attempt_of("a", item=item), 2_000) for item in range(3)]
    others = ["Done", "e", "eyJ.eyJ.abc", "x" * 9_000, tokens[0][:100], tokens[0].rpartition(".")[0], ""]
    words = rng.choices(tokens + others, k=30)
    separator = rng.choice(["\n", " ", "'", "=", '", "'])
    stream = separator.join(words).encode()
    masker = TokenMasker(tokens[0])
    log = b""
    position = 0
    while position < len(stream):
        size = rng.choice([1, 2, 7, 100, 5_000])
        log += masker.feed(stream[position : position + size])
        position += size
    assert log.decode() == separator.join(masked(word) if word in tokens else word for word in words)


def test_the_filter_for_secrets_masks_tokens_too() -> None:
    token = MINTER.mint(A, 2_000)
    masker = log_masker(["hunter22"], token)
    assert masker.feed(f"{token} hun".encode()) + masker.finish(b"ter22") == f"{masked(token)} ***".encode()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("copier", ["supervisor", "mask_secrets"])
def test_a_local_task_has_its_token_but_its_log_does_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, copier: str
) -> None:
    token = MINTER.mint(A, 2_000)
    monkeypatch.setitem(runtime.CREDENTIALS, "FFD_TOKEN", token)
    if copier == "mask_secrets":  # as under the supervisor of an earlier release, which does not mask
        monkeypatch.setattr(supervisor_client, "read_capacity", lambda root: 0)
    world = LocalWorld(tmp_path)
    exited = asyncio.run(run(world, launch_of(A, script="echo ${#FFD_TOKEN}; env | grep ^FFD_TOKEN= >&2; exit 1")))
    assert log_of(world).decode() == f"{len(token)}\nFFD_TOKEN={masked(token)}\n"
    assert masked(token) in str(exited.tail)


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("leftover", ["", "sleep 600 &"])
@pytest.mark.parametrize("copier", ["supervisor", "mask_secrets"])
def test_a_local_task_has_its_inherited_keys_but_its_log_does_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, copier: str, leftover: str
) -> None:
    if copier == "mask_secrets":
        monkeypatch.setattr(supervisor_client, "read_capacity", lambda root: 0)
    terminal = {"HF_TOKEN": "hf_madeup0123456789", "DB_URL": "pg://ana:hunter22@db", "SORT_KEY": "timestamp"}
    terminal["REPO"] = "https://ana:madeup@x.test/r"
    script = f"""{leftover}
        printf %s "${{HF_TOKEN:0:7}}"; sleep 0.1; echo "${{HF_TOKEN:7}}" ${{#HF_TOKEN}} $DB_URL hunter22 $SORT_KEY $REPO
        echo word=hunter22 > "$FFD_OUTPUT"; printf hf_m; exit 1"""
    launch = launch_of(A, script=script, submitter_env={**terminal, "PATH": os.defpath}, inheritance="all")
    world = LocalWorld(tmp_path)
    exited = asyncio.run(run(world, launch))
    assert log_of(world).decode() == "*** 19 *** *** timestamp ***\nhf_m"
    assert str(exited.tail).endswith("hf_m")
    assert exited.outputs == (("word", "hunter22"),)
