"""nginx, unpacked from Debian's package, with the configuration in docs/how-to/reverse-proxy.md."""

import getpass
import re
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from support.servers.certificates import write_certificate
from support.servers.lifecycle import Server, accepts_connections, free_ports, installed, run

PAGE = Path(__file__).parents[3] / "docs/how-to/reverse-proxy.md"
SOURCE = "127.0.0.2"  # the address from which nginx connects to a daemon on the loopback interface
DOCUMENTED_PREFIX = "/ml/ffd"
TIMEOUTS = ("grpc_read", "grpc_send", "proxy_read", "proxy_send", "client_body", "send", "keepalive")
TEMPORARY_DIRECTORIES = ("client_body", "proxy", "fastcgi", "scgi", "uwsgi")


def _install(directory):
    directory.mkdir()
    run("apt-get", "download", "-qq", "nginx", cwd=directory)
    for package in directory.glob("*.deb"):
        run("dpkg", "-x", package, directory)
        package.unlink()
    run(directory / "usr/sbin/nginx", "-v")  # fails if a library is missing


def program():
    return installed("nginx", "usr/sbin/nginx", _install) / "usr/sbin/nginx"


def _replace(text, old, new):
    assert old in text, f"{PAGE.name} no longer contains {old!r}"
    return text.replace(old, new)


class Nginx(Server):
    """A proxy with TLS for the daemons at `upstreams`, which runs as the current user.

    Args:
        upstreams: Addresses such as `grpcs://HOST:PORT` or `unix:PATH`. Their certificates are not verified.
        prefix: A path prefix, such as `/ffd`.
        idle_s: Replaces all of nginx's timeouts.
        without: Regular expressions for the parts of the documented configuration to leave out.
        extra: More directives for the `http` block.

    Attributes:
        address: The address for clients.
        certificate: The file that clients must trust, through SSL_CERT_FILE.
    """

    def __init__(self, directory, *upstreams, prefix="", idle_s=60, without=(), extra="", certificate=None):
        directory.mkdir(parents=True, exist_ok=True)
        (self.port,) = free_ports(1)
        self.address = f"https://127.0.0.1:{self.port}{prefix}"
        self.certificate = certificate or write_certificate(directory / "nginx.pem")
        site = self._site(upstreams, prefix)
        for pattern in without:
            site, count = re.subn(pattern, "", site)
            assert count, f"{PAGE.name} no longer contains {pattern!r}"
        settings = [f"{name}_timeout {idle_s}s;" for name in TIMEOUTS]
        settings += [f"{name}_temp_path {name};" for name in TEMPORARY_DIRECTORIES]
        main = f"daemon off; user {getpass.getuser()}; pid nginx.pid; error_log stderr info; events {{}}"
        http = "\n".join(["access_log access.log;", *settings, extra, site])
        (directory / "nginx.conf").write_text(f"{main}\nhttp {{\n{http}}}\n")
        command = [program(), "-p", directory, "-c", "nginx.conf"]
        super().__init__(command, directory, lambda: accepts_connections(self.port))

    def _site(self, upstreams, prefix):
        site, locations = re.findall(r"```nginx\n(.*?)```", PAGE.read_text(), re.DOTALL)
        if prefix:
            documented = "".join(re.findall(r" +location .*\n", site))
            site = _replace(site, documented, _replace(locations, DOCUMENTED_PREFIX, prefix))
        servers = [each if each.startswith("unix:") else urlsplit(each).netloc for each in upstreams]
        site = _replace(site, "server 127.0.0.1:7443;", "".join(f"server {each};" for each in servers))
        site = _replace(site, "listen 443 ", f"listen 127.0.0.1:{self.port} ")
        for name in ("ffd.pem", "ffd.key"):
            site = _replace(site, f"/etc/nginx/{name}", str(self.certificate))
        if upstreams[0].startswith("grpcs:"):
            site = _replace(_replace(site, "grpc://ffd", "grpcs://ffd"), "http://ffd", "https://ffd")
        if not servers[0].startswith("127."):
            site = re.sub(r"\w+_bind .*", "", site)
        return site

    def log(self):
        return (self.directory / "server.log").read_text(errors="replace")

    def reload(self):
        """Reload the configuration, and wait until the old worker has begun to shut down."""
        count, deadline_s = self.log().count("gracefully shutting down"), time.monotonic() + 60
        self._process.send_signal(signal.SIGHUP)
        while self.log().count("gracefully shutting down") == count:
            assert time.monotonic() < deadline_s, self.log()[-2000:]
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(0.02)
