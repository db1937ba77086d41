"""A NATS server with JetStream, built from its Go module."""

import os

from support.servers.lifecycle import Server, accepts_connections, installed, run

MODULE = "github.com/nats-io/nats-server/v2@v2.15.4"
FAST_BUILD = ("-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w")  # no optimization and no debug information


def install(home):
    run("go", "install", *FAST_BUILD, MODULE, env={**os.environ, "GOBIN": str(home), "CGO_ENABLED": "0"})


def nats_server(directory, port, *, certificate=None, password="", config=None):
    """Return a `Server`. With a password, it admits only the user `ffd`."""
    command = [installed("nats", "nats-server", install) / "nats-server", "--addr", "127.0.0.1", "--port", port]
    command += ["--jetstream", "--store_dir", directory]
    command += ["--tls", "--tlscert", certificate, "--tlskey", certificate] if certificate else []
    command += ["--user", "ffd", "--pass", password] if password else []
    command += ["--config", config] if config else []
    return Server(command, directory, lambda: accepts_connections(port))
