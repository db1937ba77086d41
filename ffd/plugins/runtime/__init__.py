"""Runtime plugins, which start and stop replicas and report their status.

Four packages implement `ports.Runtime`:

* `local` runs replicas as processes on this machine.
* `kubernetes` runs each replica as a pod.
* `slurm` runs the local runtime on the nodes of Slurm allocations.
* `virtual` simulates a cluster.

The other modules in this package are shared by the runtimes.
"""
