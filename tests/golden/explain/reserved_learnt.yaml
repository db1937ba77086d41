nodes: [{count: 2, gpus: 8}]
do:
  - past_durations: {default/full/a: 20m}
  - submit: {name: full, tasks: {a: {resources: {gpus: 8}, run: work}}}
  - submit: {name: one, tasks: {a: {gang: 2, resources: {gpus: 8}, run: work}}}
  - submit: {name: long, tasks: {a: {resources: {gpus: 4}, timeout: {run: 2h}, run: work}}}
  - wait: 1m
ask: [{why: one.1/a}]

expected:
  $ ffd why one.1/a
  one.1/a is queued: needs 2 x (8 GPUs): 1 of 2 replicas fit now; short by 1 replica (8 GPUs); closest fit: n1 has 0 GPUs free, 8 needed. It is next in line.

    CHECK         RESULT  DETAIL
    workflow      pass    the workflow is running
    max_parallel  pass    no limit
    tenant        pass    tenant default is enabled
    quota         pass    no quota applies
    order         pass    next in line
    cluster       pass    2 of 2 nodes could host a replica
    space         wait    needs 2 x (8 GPUs): 1 of 2 replicas fit now; short by 1 replica (8 GPUs); closest fit: n1 has 0 GPUs free, 8 needed
    reservation   pass    has a reservation on n1, n2; expected to start in 19m, when full.1/a ends (based on past durations)
    preemption    pass    cannot preempt other gangs: no other tenant is borrowing its tenant's quota, and its project has no lower-priority work

  - would start now with gang.replicas=1, on n2
  - would start now with gpus=4, on n2
  - would start now with nodes=+1x8:H100, on n2
  - full.1/a is using the required resources on n1 and should end in 19m (based on earlier attempts)
