"""Tinyproxy, an HTTP forward proxy, unpacked from Debian's package."""

from support.servers.lifecycle import Server, accepts_connections, free_ports, installed, run

SOURCE = "127.0.0.2"  # the address from which the proxy connects to servers


def _install(directory):
    directory.mkdir()
    run("apt-get", "download", "-qq", "tinyproxy-bin", cwd=directory)
    for package in directory.glob("*.deb"):
        run("dpkg", "-x", package, directory)
        package.unlink()
    run(directory / "usr/bin/tinyproxy", "-v")  # fails if a library is missing


class Tinyproxy(Server):
    """A proxy on the loopback interface that requires the given credentials."""

    def __init__(self, directory, user, password):
        program = installed("tinyproxy", "usr/bin/tinyproxy", _install) / "usr/bin/tinyproxy"
        directory.mkdir(parents=True, exist_ok=True)
        (self.port,) = free_ports(1)
        settings = f"Port {self.port}\nListen 127.0.0.1\nBind {SOURCE}\nBasicAuth {user} {password}\n"
        (directory / "tinyproxy.conf").write_text(settings)
        super().__init__([program, "-d", "-c", "tinyproxy.conf"], directory, lambda: accepts_connections(self.port))
