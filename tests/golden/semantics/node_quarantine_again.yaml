# A single failure during probation starts a second quarantine, which lasts twice as long. A user can uncordon the node
# at any time.
document:
  tasks:
    work: {foreach: [0, 1], run: work, retry: {backoff: 1s, factor: 1, jitter: 0}}
scenario:
  nodes: {count: 1, slots: 2}
  policy: {quarantine_failures_count: 2, quarantine_ms: 10s, quarantine_nodes_percent: 100}
  replicas:
    work#1: {kind: gpu-error, message: Xid 79}
    work#2: {kind: gpu-error, message: Xid 79}
  then:
    - 20s: uncordon n1

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  work is ready with 2 items
      0.000  work[0]#1 admitted to n1
      0.000  work[1]#1 admitted to n1
      0.000  work[0]#1 launching
      0.000  work[1]#1 launching
      0.100  work[0]#1 running
      0.100  work[1]#1 running
      1.100  work[0]#1 ended as failed: gpu-error: Xid 79
      1.100  n1 failed: gpu-error
      1.100  work[0]#1 will be retried
      1.100  work[1]#1 ended as failed: gpu-error: Xid 79
      1.100  n1 failed: gpu-error
      1.100  n1 quarantined: failures of 2 items (most recent: gpu-error); no new work for 10s
      1.100  work[1]#1 will be retried
      2.100  work[0]#1 ready again
      2.100  work[1]#1 ready again
     11.100  n1 left quarantine and is on probation
     11.100  work[0]#2 admitted to n1
     11.100  work[1]#2 admitted to n1
     11.100  work[0]#2 launching
     11.100  work[1]#2 launching
     11.200  work[0]#2 running
     11.200  work[1]#2 running
     12.200  work[0]#2 ended as failed: gpu-error: Xid 79
     12.200  n1 failed: gpu-error
     12.200  n1 quarantined: failures of 1 item (most recent: gpu-error); no new work for 20s
     12.200  work[0]#2 will be retried
     12.200  work[1]#2 ended as failed: gpu-error: Xid 79
     12.200  n1 failed: gpu-error
     12.200  work[1]#2 will be retried
     13.200  work[0]#2 ready again
     13.200  work[1]#2 ready again
     20.000  > uncordon n1
     20.000  n1 uncordoned by ann
     20.000  work[0]#3 admitted to n1
     20.000  work[1]#3 admitted to n1
     20.000  work[0]#3 launching
     20.000  work[1]#3 launching
     20.100  work[0]#3 running
     20.100  work[1]#3 running
     21.100  work[0]#3 ended as succeeded
     21.100  work[0]#3 succeeded
     21.100  work[1]#3 ended as succeeded
     21.100  work[1]#3 succeeded
     21.100  work succeeded
     21.100  succeeded

  workflow 1 succeeded
    work succeeded
