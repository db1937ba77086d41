"""Runtime plugins, which start and stop replicas and report their status.

Three independent packages implement `ports.Runtime`:

* `local` runs replicas as processes on this machine.
* `kubernetes` runs each replica as a pod.
* `virtual` simulates a cluster.

The other modules in this package are shared by the local and Kubernetes runtimes.
"""
