# A node is quarantined after several items have failed on it, and is on probation afterwards. During probation, one
# success clears its record. This state survives a restart.
document:
  tasks:
    work: {foreach: [0, 1], run: work, retry: {backoff: 1s, factor: 1, jitter: 0}}
scenario:
  nodes: {count: 2, slots: 2}
  policy: {quarantine_failures_count: 2, quarantine_ms: 10s}
  replicas:
    work#1: {kind: gpu-error, message: Xid 79}
    work#2: {run: 15s}
    work: {run: 1s}
  then:
    - 5s: cordon n2
    - 6s: lose n2
    - 8s: restart
    - 9s: nodes 2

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
      2.100  work[0]#2 admitted to n2
      2.100  work[0]#2 launching
      2.100  work[1]#1 ready again
      2.100  work[1]#2 admitted to n2
      2.100  work[1]#2 launching
      2.200  work[0]#2 running
      2.200  work[1]#2 running
      5.000  > cordon n2
      5.000  n2 cordoned by ann
      6.000  > lose n2
      6.000  work[0]#2 ended as failed: node-lost: n2 is gone
      6.000  n2 failed: node-lost
      6.000  work[0]#2 will be retried
      6.000  work[1]#2 ended as failed: node-lost: n2 is gone
      6.000  work[1]#2 will be retried
      7.000  work[0]#2 ready again
      7.000  work[1]#2 ready again
      8.000  > restart
      9.000  > nodes 2
     11.100  n1 left quarantine and is on probation
     11.100  work[0]#3 admitted to n1
     11.100  work[1]#3 admitted to n1
     11.100  work[0]#3 launching
     11.100  work[1]#3 launching
     11.200  work[0]#3 running
     11.200  work[1]#3 running
     12.200  work[0]#3 ended as succeeded
     12.200  n1 passed probation
     12.200  work[0]#3 succeeded
     12.200  work[1]#3 ended as succeeded
     12.200  work[1]#3 succeeded
     12.200  work succeeded
     12.200  succeeded

  workflow 1 succeeded
    work succeeded
