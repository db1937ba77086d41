"""What a notice may quote, and the warning about Slurm's own mail."""

import json
import os

import anyio
import msgspec
import pytest
from support.daemon.notice_site import ASKED, Site, job, run_threads_inline
from support.servers.smtp import mail_server

from ffd.api.submit.job_scripts import job_scripts
from ffd.compiler.source import compile_source
from ffd.daemon.execution.inherited_keys import InheritedKeys
from ffd.daemon.notices.details import LOG_BYTES, NO_LOG
from ffd.daemon.notices.masking import SecretFilter
from ffd.plugins.runtime.virtual.runtime import VirtualRuntime
from ffd.plugins.secrets import stored
from ffd.plugins.secrets.keys import KeyFile
from ffd.testing.simloop import simulate

SECRET = "pa\x7fss/word-77e2"
PRINTED = {
    "plain": f"token {SECRET}\nboom",
    "as JSON": f"{json.dumps({'token': SECRET})}\nboom",
    "in a URL": "GET /?t=pa%7Fss%2Fword-77e2\nboom",
    "split by a color": "pa\x7fss/\x1b[1mword-77e2\nboom",
    "cut by the start of the excerpt": f"{SECRET}\n{'x' * (LOG_BYTES - 15)}\nboom",
}


@pytest.mark.process
@pytest.mark.safety
@pytest.mark.parametrize(
    ("state", "printed"),
    [*(("stored", name) for name in PRINTED), ("replaced", "plain"), ("removed", "plain"), ("native", "plain")],
)
def test_a_secret_in_an_unmasked_log_is_masked_or_the_log_is_left_out(tmp_path, monkeypatch, state, printed):
    run_threads_inline(monkeypatch)
    keys, key = KeyFile(tmp_path / "keys", is_generated=True), stored.record_key("default", "hub/token")
    keys.add_key()

    async def scenario(site):
        world = site.world

        async def store(value):
            secret = stored.StoredSecret(keys.read().encrypt(value, key), "ana", site.world.clock.wall_ms())
            await site.engine.records().write({key: msgspec.msgpack.encode(secret) if value else None})

        async with site.running(secret_keys=keys, make_runtime=lambda: VirtualRuntime(world.cluster, logs=world.logs)):
            await store("" if state == "native" else SECRET)
            main = job(exit_code=3, secrets={"TOKEN": "hub/token"}, env={"VIRTUAL_LOG": PRINTED[printed]})
            await site.submit(main, labels=ASKED)
            await anyio.sleep(2)
            if state != "stored":
                await store("another value" if state == "replaced" else "")
            await anyio.sleep(10)

    with mail_server(tmp_path) as mailbox:
        simulate(scenario(Site(mailbox)))
    body = mailbox.body()
    assert "77e2" not in body and "exit code 3" in body
    assert ("| boom" in body) == (state == "stored") == (NO_LOG not in body)


KEY = "hf_madeup0123456789"


@pytest.mark.safety
@pytest.mark.parametrize(
    "line",
    [
        "python train.py --api-key KEY --lr 1",
        "train --hf_token=KEY",
        "+ export HF_TOKEN=KEY",
        "+ DB_PASSWORD='KEY'",
        '{"wandb": {"api_key": "KEY"}}',
        "OPENAI_API_KEY_2: KEY",
        "GET https://x.test/a?b=1&token=KEY&c=2",
        "curl -H 'Authorization: Bearer KEY'",
        "cannot connect to postgres://ana:KEY@db/runs",
        "+ GITHUB_PAT=KEY",
    ],
)
def test_a_key_that_follows_its_name_is_masked_everywhere(line):
    secrets = SecretFilter([], InheritedKeys(None, os.urandom), True)
    masked = secrets.mask(f"before {KEY}\n{line.replace('KEY', KEY).replace(f'_{KEY}', '_KEY')}")
    assert masked.count(KEY) == 0 and masked.startswith("before ***")
    assert secrets.mask(f"cut: {KEY[:14]}…") == "cut: ***…"


@pytest.mark.parametrize(
    "line",
    [
        "python sort.py --key timestamp --max-tokens 100000000000000000 --token $HF_TOKEN_OF_THE_TEAM",
        "SORT_KEY=timestamp EOS_TOKEN=<|endoftext|> TOKENIZERS_PARALLELISM=false",
        "KeyError: 'model.layers.0.self_attn.q_proj.weight'",
        'client = OpenAI(api_key=os.environ["OPENAI_API_KEY"], secret=client_secret)',
        "cannot read the password: permission denied",
        "unexpected token near_the_end_of_the_input",
        "rows.sort(key=operator.itemgetter(1))",
        "psql postgres://ana:$DB_PASSWORD@db:5432/runs; pip install git+ssh://git@host:2222/lib@v1.2.0",
    ],
)
def test_ordinary_lines_stay_as_they_are(line):
    assert SecretFilter([], InheritedKeys(None, os.urandom), True).mask(line) == line


@pytest.mark.safety
def test_a_later_daemon_recognizes_inherited_keys_without_having_them(tmp_path):
    path = tmp_path / "checksums"
    InheritedKeys(path, os.urandom).remember(
        {"HF_TOKEN": KEY, "DB_PASSWORD": "p@ss/w0rd", "SORT_KEY": "timestamp", "A": "b" * 30}
    )
    assert KEY.encode() not in path.read_bytes() and path.stat().st_mode & 0o777 == 0o600
    masked = SecretFilter([], InheritedKeys(path, os.urandom), True).mask(
        f"login -t{KEY}. db://u:p%40ss%2Fw0rd@h timestamp {'b' * 30}"
    )
    assert masked == f"login -t***. db://u:***@h timestamp {'b' * 30}"


@pytest.mark.parametrize(
    ("arguments", "directive", "fans_out", "warns"),
    [
        ([], "#SBATCH --mail-type=END,FAIL", True, True),
        (["--mail-type", "END"], "#SBATCH --mail-type=END", True, True),
        ([], "#SBATCH --mail-type=END", False, False),
        ([], "#SBATCH --mail-type NONE", True, False),
        ([], "##SBATCH --mail-type=END", True, False),
        (["--mail-type=NONE"], "#SBATCH --mail-type=END", True, False),
    ],
)
def test_a_fan_out_of_jobs_that_ask_slurm_for_mail_gets_a_warning(arguments, directive, fans_out, warns):
    task = {"sbatch": [*arguments, "job.sh"], **({"matrix": {"lr": [1, 2]}} if fans_out else {})}
    scripts = job_scripts(compile_source(json.dumps({"tasks": {"fit": task}}).encode(), "w.json").spec.tasks)
    warnings = scripts.inline + scripts.warnings({"job.sh": f"#!/bin/sh\n{directive}\ntrue\n".encode()}.get)
    assert ["--notify" in warning for warning in warnings] == [True] * warns
