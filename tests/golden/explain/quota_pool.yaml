nodes: [{count: 4, gpus: 8}]
policy: {preempt: "off"}
do:
  - quota: {org: {gpus: 16, borrow: 0}, org/a: {gpus: 8}, org/b: {gpus: 8}}
  - submit: {name: full, project: org/b, tasks: {a: {gang: 2, resources: {gpus: 8}, run: work}}}
  - submit: {name: one, project: org/a, tasks: {a: {gang: 1, resources: {gpus: 8}, run: work}}}
ask: [{why: one.1/a}, {why: one.1/a, sees: [org/a]}]

expected:
  $ ffd why one.1/a
  one.1/a is queued: tenant org uses 16 of its quota of 16 gpus, and the task needs 8; org/a uses 0 of its nominal quota of 8 and has lent the rest; this quota is shared by all tenants under org. It is next in line.

    CHECK         RESULT  DETAIL
    workflow      pass    the workflow is running
    max_parallel  pass    no limit
    tenant        pass    tenant org/a is enabled
    quota         wait    tenant org uses 16 of its quota of 16 gpus, and the task needs 8; org/a uses 0 of its nominal quota of 8 and has lent the rest; this quota is shared by all tenants under org
    order         pass    next in line
    cluster       pass    4 of 4 nodes could host a replica
    space         pass    fits now on n3
    reservation   pass    no reservation while it is waiting for quota
    preemption    pass    preemption is disabled

  - would start now with quota.gpus=+8, on n3
  - full.1/a of org/b is using the required resources on n1, n2 and has no estimated end time

  $ ffd why one.1/a   # as a user who can see only org/a
  one.1/a is queued: tenant org uses 16 of its quota of 16 gpus, and the task needs 8; org/a uses 0 of its nominal quota of 8 and has lent the rest; this quota is shared by all tenants under org. It is next in line.

    CHECK         RESULT  DETAIL
    workflow      pass    the workflow is running
    max_parallel  pass    no limit
    tenant        pass    tenant org/a is enabled
    quota         wait    tenant org uses 16 of its quota of 16 gpus, and the task needs 8; org/a uses 0 of its nominal quota of 8 and has lent the rest; this quota is shared by all tenants under org
    order         pass    next in line
    cluster       pass    4 of 4 nodes could host a replica
    space         pass    fits now on n3
    reservation   pass    no reservation while it is waiting for quota
    preemption    pass    preemption is disabled

  - would start now with quota.gpus=+8, on n3
  - 1 gang from other tenants is using the required resources
