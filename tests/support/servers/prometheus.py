"""Prometheus and promtool, unpacked from Debian's package. Installing the package would start a service."""

from __future__ import annotations

import json
import urllib.parse
import urllib.request

from support.servers.lifecycle import Server, free_ports, installed, responds, run


def _install(directory):
    directory.mkdir()
    run("apt-get", "download", "-qq", "prometheus", cwd=directory)
    for package in directory.glob("*.deb"):
        run("dpkg", "-x", package, directory)
        package.unlink()


def program(name):
    return installed("prometheus", "usr/bin/promtool", _install) / "usr/bin" / name


class Prometheus(Server):
    """A Prometheus server that scrapes `paths` on `target` (HOST:PORT) five times a second."""

    def __init__(self, directory, target, paths, token):
        scrape = {"authorization": {"credentials": token}, "static_configs": [{"targets": [target]}]}
        jobs = [{"job_name": path, "metrics_path": path, **scrape} for path in paths]
        directory.mkdir()
        (directory / "config.yaml").write_text(
            json.dumps({"global": {"scrape_interval": "200ms"}, "scrape_configs": jobs})
        )
        address = f"127.0.0.1:{free_ports(1)[0]}"
        self._url = f"http://{address}"
        command = [program("prometheus"), "--config.file=config.yaml", f"--web.listen-address={address}"]
        super().__init__(command, directory, lambda: responds(f"{self._url}/-/ready"))

    def query(self, expression):
        url = f"{self._url}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as response:
            return json.load(response)["data"]["result"]
