"""The state of this machine's GPUs.

* `driver` asks NVIDIA's tools and libraries. `watcher` decides when to ask NVML, and `cuda_watcher` CUDA.
* `health` remembers which GPUs are lost, and `cuda_health` whether CUDA works.
* `failures` holds back a GPU task's failure until both have answered.
* `positions` keeps each GPU's index stable while a replica uses it.
"""
