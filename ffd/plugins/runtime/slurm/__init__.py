"""The Slurm runtime: ffd asks Slurm for allocations, and runs tasks inside them.

    daemon's machine                                      each allocated node
    runtime ── allocations ── sbatch, squeue, scancel     srun ─ guard ─ worker ─ process supervisor ─ replicas
       │          └─ planner: what to request                               │
       └─ workers ◄───────────────────── mutual TLS ────────────────────────┘

Both sides share a directory, `<slurm.work_dir>/<database ID>`, whose files are described in `layout`.
An `sbatch` task has a job of its own instead, without a worker (`scripts`).

Start with `runtime` and `allocations` for the daemon's side, and then read `protocol` and `worker`.

    requesting jobs    `pools`, `planner`, `sbatch`, `commands`, `job`, `pool_health`, `worker_copies`
    tracking workers   `listener`, `workers`, `replicas`, `outage`
    on a node          `guard`, `node_runtime`, `temporary_dirs`
    preparing tasks    `preparations`, `login_node`
"""
