"""The programs behind `launcher: ray` and `launcher: mpi`. They are part of the standalone SDK.

Every replica of the gang, or of the gang role, runs `main` in place of the task's program. The first replica is the
leader, and the others are its workers.

    leader                                                  workers
    listens, and gives the daemon its address and a key     get both from the daemon
                                  ◄── both sides prove that they have the key ──►         (`rendezvous`)
    starts Ray's head, or mpirun                  ── requests ──►   start Ray's nodes, or MPI's daemons (`ray`, `mpi`)
    runs the program
    exits with the program's status               ── "done" ──►     exit with 0

`main` runs inside the task wrapper and the shell that handles artifacts, so all replicas have the same code,
environment and working directory.

On the local runtime and in a gang of one pod, `launcher: mpi` has only a leader, which runs all processes.
"""
