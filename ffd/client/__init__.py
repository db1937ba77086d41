"""The client of the API over gRPC: `client.Client`, used by the command line and the dashboard. It gives pages of the
core; for scripts and notebooks there is `ffd.submit` (`ffd.sdk.runs`).

`link` is one connection with its retries; `client`, `cluster_client`, `tenant_client` and
`live_client` are the calls.
Never here: how anything is drawn, or what the server does with a call.
"""

from ffd import moved

moved.install()
