"""A daemon in a thread whose cluster is stalled. The token `vision` can read only the project of the waiting jobs."""

from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from ffd.daemon.queries import gpu_sampler
from ffd.plugins.auth.tokens import digest
from ffd.views import reserved_gpus
from support.core.stalled_cluster import OVERTAKES, documents
from support.waiting import eventually
from support.web import web_daemon


@contextmanager
def stalled_daemon():
    """Yield a `web_daemon.Daemon` once its overview has the alert, for which a stall need not last two hours."""
    with TemporaryDirectory(prefix="ffd-") as directory, pytest.MonkeyPatch.context() as patch:
        patch.setattr(reserved_gpus, "STALL_ALERT_MS", 0)
        patch.setattr(gpu_sampler, "MIN_INTERVAL_MS", 20)
        tokens = Path(web_daemon.write_tokens(Path(directory, "tokens.toml")))
        entry = f'[[token]]\nname = "vision"\nsha256 = "{digest("vision")}"\nprojects = ["vision"]\n'
        tokens.write_text(tokens.read_text() + entry)
        with web_daemon.running({"scheduling": OVERTAKES}, pretend="4x8:H100", tokens_file=str(tokens)) as daemon:
            for project, document in documents():
                response = web_daemon.request(daemon.port, f"/api/v1/workflows?project={project}", "POST", document)
                assert response.status == 201, response.body
            eventually(lambda: b"stalled" in web_daemon.request(daemon.port, "/api/v1/overview").body, what="the alert")
            yield daemon
