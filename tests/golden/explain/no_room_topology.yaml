nodes: [{count: 2, gpus: 8, rack: r1}, {count: 2, gpus: 8, rack: r2}]
do:
  - submit: {name: x, tasks: {a: {gang: 3, resources: {gpus: 1}, run: work}}}
  - submit: {name: full, tasks: {a: {resources: {gpus: 8, labels: {rack: r2}}, run: work}}}
  - submit: {name: one, tasks: {a: {gang: {replicas: 2, topology: same-rack}, resources: {gpus: 8}, run: work}}}
ask: [{why: one.1/a}]

expected:
  $ ffd why one.1/a
  one.1/a is queued: needs 2 x (8 GPUs): 1 of 2 replicas fit now in same-rack r2; 2 would fit across the cluster, but not within one same-rack domain; short by 1 replica (8 GPUs); closest fit: n3 has 0 GPUs free, 8 needed. It is next in line.

    CHECK         RESULT  DETAIL
    workflow      pass    the workflow is running
    max_parallel  pass    no limit
    tenant        pass    tenant default is enabled
    quota         pass    no quota applies
    order         pass    next in line
    cluster       pass    4 of 4 nodes could host a replica
    space         wait    needs 2 x (8 GPUs): 1 of 2 replicas fit now in same-rack r2; 2 would fit across the cluster, but not within one same-rack domain; short by 1 replica (8 GPUs); closest fit: n3 has 0 GPUs free, 8 needed
    reservation   pass    no reservation, because no other pending work could overtake it; start time unknown (no duration estimate for x.1/a)
    preemption    pass    cannot preempt other gangs: no other tenant is borrowing its tenant's quota, and its project has no lower-priority work

  - would start now with gang.replicas=1, on n2
  - would start now with topology=preferred, on n2, n4
  - would start now with gpus=4, on n4
  - would start now with nodes=+2x8:H100
  - full.1/a is using the required resources on n3 and has no estimated end time
