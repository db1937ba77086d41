# A node is quarantined after repeated failures, and is on probation afterwards. During probation, one failure
# quarantines the node for twice as long, and one success clears its record. This state survives a restart.
document:
  tasks:
    work: {run: work, retry: {backoff: 1s, factor: 1, jitter: 0}}
    later: {needs: [work], run: work}
scenario:
  nodes: {count: 2, slots: 1}
  policy: {quarantine_failures_count: 2, quarantine_ms: 10s}
  replicas:
    work#1: {kind: gpu-error, message: Xid 79}
    work#2: {kind: gpu-error, message: Xid 79}
    work#3: {run: 15s}
    work: {run: 1s}
  then:
    - 5s: cordon n2
    - 6s: lose n2
    - 8s: restart
    - 9s: nodes 2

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
      2.200  work[0]#2 running
      3.200  work[0]#2 ended as failed: gpu-error: Xid 79
      3.200  n1 failed: gpu-error
      3.200  work[0]#2 will be retried
      3.200  n1 quarantined: 2 infrastructure failures (most recent: gpu-error); no new work for 10s
      4.200  work[0]#2 ready again
      4.200  work[0]#3 admitted to n2
      4.200  work[0]#3 launching
      4.300  work[0]#3 running
      5.000  > cordon n2
      5.000  n2 cordoned by ann
      6.000  > lose n2
      6.000  work[0]#3 ended as failed: node-lost: n2 is gone
      6.000  n2 failed: node-lost
      6.000  work[0]#3 will be retried
      7.000  work[0]#3 ready again
      8.000  > restart
      9.000  > nodes 2
     13.200  n1 left quarantine and is on probation
     13.200  work[0]#4 admitted to n1
     13.200  work[0]#4 launching
     13.300  work[0]#4 running
     14.300  work[0]#4 ended as succeeded
     14.300  n1 passed probation
     14.300  work[0]#4 succeeded
     14.300  work succeeded
     14.300  later is ready with 1 item
     14.300  later[0]#1 admitted to n1
     14.300  later[0]#1 launching
     14.400  later[0]#1 running
     15.400  later[0]#1 ended as succeeded
     15.400  later[0]#1 succeeded
     15.400  later succeeded
     15.400  succeeded

  workflow 1 succeeded
    work succeeded
    later succeeded
