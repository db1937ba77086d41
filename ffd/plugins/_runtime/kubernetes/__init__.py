"""The Kubernetes runtime, which runs each replica as a pod.

* `runtime` manages the lifecycle of each `replica`, and `start_timeouts` limits how long its pod may be pending.
* `pod_spec` builds pod manifests, with `manifest.pod_layout`, `manifest.pod_command`, `manifest.pod_env` and
  `manifest.pod_volumes`.
* `lifecycle.pod_creator` creates an attempt's pods through `pod_client`, and `pod_status` interprets their status.
* The backends in `gangs` start the pods of an attempt together.
* `resource_quota` makes gangs take turns under a ResourceQuota.
* `ownership` tells this daemon's pods from those of a daemon with another database.
* `logs` and `log_resume` collect pod logs.
* `nodes` maintains the node inventory, with details from `gpu_labels` and `volume_topology`.
* `task_resources` applies the operator's defaults to resource requests, and `autoscaling` requests new nodes.
* `pod_events` explains pending pods.
* `client` is the API client, with its credentials, watches and error policy. `api_errors` classifies its errors,
  `api_discovery` finds optional APIs, and `retries` repeats operations.
* `pod_tokens` authenticates calls from pods, and `sdk_volume` provides them with the SDK.
* `previous_namespaces` keeps track of pods after the namespace setting changes.
* `settings` defines the `[kubernetes]` settings.
* `doctor` and `admission_report` implement the checks for `ffd doctor`.
"""
