"""A Redis server from conda-forge. It persists nothing, so `kill` loses every acknowledged write."""

from support.servers.lifecycle import Server, accepts_connections, from_conda_forge, installed


def redis_server(directory, port, *, certificate=None, password=""):
    """Return a `Server`. With a certificate, it uses TLS and requires the same certificate from clients."""
    home = installed("redis", "bin/redis-server", lambda home: from_conda_forge(home, "redis-server>=8"))
    command = [home / "bin" / "redis-server", "--bind", "127.0.0.1", "--save", "", "--requirepass", password]
    command += ["--port", 0, "--tls-port", port] if certificate else ["--port", port]
    for option in ("--tls-cert-file", "--tls-key-file", "--tls-ca-cert-file") if certificate else ():
        command += [option, certificate]
    return Server(command, directory, lambda: accepts_connections(port))
