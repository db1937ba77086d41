"""The OpenTelemetry Collector's OTLP receiver, built from its Go modules. It logs each accepted batch as JSON."""

import json
import os

from support.servers.lifecycle import Server, accepts_connections, free_ports, installed, run

RECEIVER = "go.opentelemetry.io/collector/receiver/otlpreceiver@v1.73.0"
PROGRAM = """package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"go.opentelemetry.io/collector/component/componenttest"
	"go.opentelemetry.io/collector/confmap"
	"go.opentelemetry.io/collector/consumer"
	"go.opentelemetry.io/collector/pdata/ptrace"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"go.opentelemetry.io/collector/receiver/receivertest"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	factory := otlpreceiver.NewFactory()
	config := factory.CreateDefaultConfig()
	endpoints := map[string]any{"protocols::http::endpoint": os.Args[1], "protocols::grpc::endpoint": os.Args[2]}
	must(0, confmap.NewFromStringMap(endpoints).Unmarshal(config))
	printer := must(consumer.NewTraces(func(_ context.Context, traces ptrace.Traces) error {
		_, err := fmt.Printf("%s\\n", must((&ptrace.JSONMarshaler{}).MarshalTraces(traces)))
		return err
	}))
	settings := receivertest.NewNopSettings(factory.Type())
	receiver := must(factory.CreateTraces(context.Background(), settings, config, printer))
	must(0, receiver.Start(context.Background(), componenttest.NewNopHost()))
	select {}
}
"""


def install(home):
    home.mkdir()
    (home / "main.go").write_text(PROGRAM)
    for arguments in (("mod", "init", "otlp"), ("get", RECEIVER), ("build", "-mod=mod", "-o", "otlp", ".")):
        run("go", *arguments, cwd=home, env={**os.environ, "CGO_ENABLED": "0"})


def otlp_server(directory, port):
    """Return a `Server` that takes OTLP over HTTP."""
    grpc_port = next(each for each in free_ports(2) if each != port)
    command = [installed("otlp", "otlp", install) / "otlp", f"127.0.0.1:{port}", f"127.0.0.1:{grpc_port}"]
    return Server(command, directory, lambda: accepts_connections(port))


def received_spans(server):
    """Return the spans that the server has accepted, in order."""
    lines = (server.directory / "server.log").read_text().split("\n")[:-1]
    resources = [each for line in lines if line.startswith("{") for each in json.loads(line)["resourceSpans"]]
    return [span for resource in resources for scope in resource["scopeSpans"] for span in scope["spans"]]
