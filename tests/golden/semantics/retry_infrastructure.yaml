# Infrastructure failures have a separate retry limit, which the daemon sets (3 here). A task with one retry gets four
# attempts if it loses two nodes and fails once by itself.
document:
  tasks:
    a: {run: "false", retry: {max: 1, backoff: 1s, factor: 1, jitter: 0}}
scenario:
  limits: {infrastructure_retries_count: 3}
  replicas:
    a#1: {kind: node-lost}
    a#2: {exit: 1}
    a#3: {kind: evicted}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.100  a[0]#1 running
      1.100  a[0]#1 ended as failed: node-lost: exit status unknown
      1.100  n1 failed: node-lost
      1.100  a[0]#1 will be retried
      2.100  a[0]#1 ready again
      2.100  a[0]#2 admitted to n1
      2.100  a[0]#2 launching
      2.200  a[0]#2 running
      3.200  a[0]#2 ended as failed: error: exit code 1
      3.200  a[0]#2 will be retried
      4.200  a[0]#2 ready again
      4.200  a[0]#3 admitted to n1
      4.200  a[0]#3 launching
      4.300  a[0]#3 running
      5.300  a[0]#3 ended as failed: evicted: exit status unknown
      5.300  a[0]#3 will be retried
      6.300  a[0]#3 ready again
      6.300  a[0]#4 admitted to n1
      6.300  a[0]#4 launching
      6.400  a[0]#4 running
      7.400  a[0]#4 ended as succeeded
      7.400  a[0]#4 succeeded
      7.400  a succeeded
      7.400  succeeded

  workflow 1 succeeded
    a succeeded
