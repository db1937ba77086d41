"""Train a small network with data-parallel SGD and momentum, starting from the file out/model.

The program overwrites that file with its checkpoints. On SIGTERM, all ranks finish the step and exit with 0. If a rank
disappears, the others fail.
"""

import os
import select
import socket
import sys

import numpy as np
from monitor import Monitor

MODEL, SAVE_EVERY = "out/model", 7
INPUTS, HIDDEN = 8, 16
SIZE = INPUTS * HIDDEN + HIDDEN


def connect(rank, world):
    """Return the connections to the other ranks in rank order on rank 0, or the connection to rank 0."""
    port = int(os.environ["MASTER_PORT"])
    if rank == 0:
        server = socket.create_server(("", port))
        links = [server.accept()[0].makefile("rwb") for _ in range(world - 1)]
        return sorted(links, key=lambda link: link.read(1))
    while True:
        try:
            link = socket.create_connection((os.environ["MASTER_ADDR"], port), 5)
        except OSError:
            select.select([], [], [], 0.05)
            continue
        link.settimeout(None)
        link.sendall(bytes([rank]))
        return [link.makefile("rwb")]


def all_reduce(links, rank, values):
    def receive(link):
        data = link.read(values.nbytes)
        if len(data) < values.nbytes:
            sys.exit("connection closed by peer")
        return np.frombuffer(data)

    if rank == 0:
        for link in links:
            values = values + receive(link)
    for link in links:
        link.write(values.tobytes())
        link.flush()
    return receive(links[0]) if rank else values


def gradient(weights, step, rank):
    inputs = np.random.default_rng([step, rank]).normal(size=(32, INPUTS))
    first, second = weights[:-HIDDEN].reshape(INPUTS, HIDDEN), weights[-HIDDEN:]
    hidden = np.tanh(inputs @ first)
    errors = (hidden @ second - np.sin(inputs.sum(axis=1))) / len(inputs)
    return np.append(inputs.T @ (np.outer(errors, second) * (1 - hidden**2)), hidden.T @ errors)


def save(step, weights, momentum):
    np.concatenate([[step], weights, momentum]).tofile(f"{MODEL}.new")
    os.replace(f"{MODEL}.new", MODEL)


def train(steps):
    rank, world = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
    state = np.fromfile(MODEL)
    step, weights, momentum = int(state[0]), state[1 : SIZE + 1], state[SIZE + 1 :]
    links = connect(rank, world)
    monitor, is_stopping = Monitor(), False
    while step < steps and not is_stopping:
        monitor.report(step)
        total = all_reduce(links, rank, np.append(gradient(weights, step, rank), monitor.is_stopping))
        momentum = 0.9 * momentum + total[:-1] / world
        step, weights, is_stopping = step + 1, weights - 0.01 * momentum, total[-1] > 0
        if rank == 0 and (step % SAVE_EVERY == 0 or step == steps or is_stopping):
            save(step, weights, momentum)


if sys.argv[1] == "init":
    os.makedirs("out", exist_ok=True)
    save(0, np.random.default_rng(0).normal(size=SIZE) / 4, np.zeros(SIZE))
else:
    train(int(sys.argv[1]))
