# A node is lost and later returns. A gang that spanned this node and another one is retried in full wherever it fits.
# The stale replica that reappears later is stopped.
document:
  tasks:
    gang: {run: train, gang: 2, retry: {backoff: 1s, jitter: 0}}
    other: {run: work}
scenario:
  nodes: {count: 3, slots: 1}
  replicas:
    gang: {run: 5s}
    other: {run: 20s}
  then:
    - 1s: lose n1
    - 4s: nodes 3
    - 6s: started gang#1 rank 0
    - 7s: exited gang#1 rank 0 code 0

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  gang is ready with 1 item
      0.000  other is ready with 1 item
      0.000  gang[0]#1 admitted to n1, n2
      0.000  other[0]#1 admitted to n3
      0.000  gang[0]#1 launching
      0.000  other[0]#1 launching
      0.100  gang[0]#1 rank 0 started
      0.100  gang[0]#1 running
      0.100  other[0]#1 running
      1.000  > lose n1
      1.000  gang[0]#1 rank 0 ended without an exit code
      1.000  gang[0]#1 stopping: node-lost: n1 is gone
      1.200  gang[0]#1 rank 1 ended with code 143
      1.200  gang[0]#1 ended as failed: node-lost: n1 is gone
      1.200  n1 failed: node-lost
      1.200  gang[0]#1 keeps its nodes for the next attempt
      1.200  gang[0]#1 will be retried
      2.200  gang[0]#1 ready again
      4.000  > nodes 3
      4.000  gang[0]#2 admitted to n1, n2
      4.000  gang[0]#2 launching
      4.100  gang[0]#2 rank 0 started
      4.100  gang[0]#2 running
      6.000  > started gang#1 rank 0: Stop 1/gang[0]#1
      7.000  > exited gang#1 rank 0 code 0: Settled 1/gang[0]#1
      9.100  gang[0]#2 rank 0 ended with code 0
      9.100  gang[0]#2 rank 1 ended with code 0
      9.100  gang[0]#2 ended as succeeded
      9.100  gang[0]#2 succeeded
      9.100  gang succeeded
     20.100  other[0]#1 ended as succeeded
     20.100  other[0]#1 succeeded
     20.100  other succeeded
     20.100  succeeded

  workflow 1 succeeded
    gang succeeded
    other succeeded
