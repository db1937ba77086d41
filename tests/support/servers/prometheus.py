"""Prometheus and promtool, unpacked from Debian's package. Installing the package would start a service."""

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
    """A Prometheus server that scrapes daemons (HOST:PORT) and evaluates rule `groups` twice a second."""

    def __init__(self, directory, targets, token, groups=()):
        scrape = {"authorization": {"credentials": token}, "file_sd_configs": [{"files": ["targets.json"]}]}
        paths = {"ffd": "/metrics", "ffd-tenants": "/metrics/tenants"}
        config = {
            "global": {"scrape_interval": "500ms", "evaluation_interval": "500ms"},
            "scrape_configs": [{"job_name": job, "metrics_path": path, **scrape} for job, path in paths.items()],
            "rule_files": ["rules.yaml"],
        }
        directory.mkdir()
        (directory / "config.yaml").write_text(json.dumps(config))
        (directory / "rules.yaml").write_text(json.dumps({"groups": groups}))
        self._targets_file = directory / "targets.json"
        self.discover(targets)
        address = f"127.0.0.1:{free_ports(1)[0]}"
        self._url = f"http://{address}"
        command = [program("prometheus"), "--config.file=config.yaml", f"--web.listen-address={address}"]
        command.append("--storage.tsdb.path=data")  # Debian's default is under /var/lib, which all tests would share.
        super().__init__(command, directory, lambda: responds(f"{self._url}/-/ready"))

    def discover(self, targets):
        """Replace the targets. They get the labels that the Helm chart's ServiceMonitor would give them."""
        labels = {"namespace": "ffd", "service": "ffd-head"}
        self._targets_file.write_text(json.dumps([{"targets": targets, "labels": labels}]))

    def query(self, expression):
        url = f"{self._url}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as response:
            return json.load(response)["data"]["result"]
