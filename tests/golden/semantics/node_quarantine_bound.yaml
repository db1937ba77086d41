# If most nodes fail, the nodes are probably not the cause. The cluster's only node is therefore not quarantined.
document:
  tasks:
    work: {run: work, retry: {backoff: 1s, factor: 1, jitter: 0}}
scenario:
  nodes: {count: 1, slots: 1}
  policy: {quarantine_failures_count: 1}
  replicas:
    work#1: {kind: gpu-error, message: Xid 79}
    work#2: {refuse: launch}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  work is ready with 1 item
      0.000  work[0]#1 admitted to n1
      0.000  work[0]#1 launching
      0.100  work[0]#1 running
      1.100  work[0]#1 ended as failed: gpu-error: Xid 79
      1.100  n1 failed: gpu-error
      1.100  work[0]#1 will be retried
      2.100  work[0]#1 ready again
      2.100  work[0]#2 admitted to n1
      2.100  work[0]#2 launching
      2.200  work[0]#2 ended as failed: launch: cannot be started
      2.200  n1 failed: launch
      2.200  work[0]#2 will be retried
      3.200  work[0]#2 ready again
      3.200  work[0]#3 admitted to n1
      3.200  work[0]#3 launching
      3.300  work[0]#3 running
      4.300  work[0]#3 ended as succeeded
      4.300  work[0]#3 succeeded
      4.300  work succeeded
      4.300  succeeded

  workflow 1 succeeded
    work succeeded
