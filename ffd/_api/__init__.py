"""The API server, which exposes the daemon over gRPC and HTTP.

Read the modules in this order:

1. `engine` defines the interface to the daemon.
2. `connections` accepts and limits connections, and `auth` authenticates callers and checks their permissions.
3. `access` restricts each caller to its own projects.
4. `submit` compiles workflow files, `logs` streams task logs, and `operations` has the other features.
5. `grpc` and `http` decode requests, call the modules above and encode the responses.
6. `server` starts and stops the listeners.

This package contains no workflow, storage or display logic. The client is in `ffd.client`, and the code shared by both
sides is in `ffd.protocol`.
"""

from ffd._compat import moved

moved.install()
