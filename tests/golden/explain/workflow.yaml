nodes: [{gpus: 8}]
do:
  - submit:
      name: one
      tasks:
        a: {resources: {gpus: 8}, run: work}
        b: {matrix: {x: [1, 2, 3]}, resources: {gpus: 4}, run: work}
        c: {matrix: {x: [1, 2, 3]}, max_parallel: 1, resources: {gpus: 2}, run: work}
        d: {needs: [a], run: work}
ask: [{why: one.1}]

expected:
  $ ffd why one.1
  one.1 is running: b[0] needs 4 GPUs, but no node has enough free resources; closest fit: n1 has 0 GPUs free, 4 needed. It is next in line.

    CHECK         RESULT  DETAIL
    workflow      pass    the workflow is running
    max_parallel  pass    no limit
    tenant        pass    tenant default is enabled
    quota         pass    no quota applies
    order         pass    next in line
    cluster       pass    1 of 1 node could host a replica
    space         wait    needs 4 GPUs, but no node has enough free resources; closest fit: n1 has 0 GPUs free, 4 needed
    reservation   pass    has a reservation on n1; start time unknown (no duration estimate for one.1/a); at most 16 more gangs may overtake it
    preemption    pass    cannot preempt other gangs: no other tenant is borrowing its tenant's quota, and its project has no lower-priority work

    TASK  ITEMS  WAITS FOR     DETAIL
    b         3  space         needs 4 GPUs, but no node has enough free resources; closest fit: n1 has 0 GPUs free, 4 needed
    c         1  space         needs 2 GPUs, but no node has enough free resources; closest fit: n1 has 0 GPUs free, 2 needed
    c         2  max_parallel  the task is at its max_parallel limit of 1: c[0] is waiting for resources
    d         1  needs         waiting for a

  - would start now with nodes=+1x8:H100
  - one.1/a is using the required resources on n1 and has no estimated end time
