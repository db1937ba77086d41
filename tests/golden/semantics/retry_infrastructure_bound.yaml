# Infrastructure retries are limited. With a limit of two, the third loss fails the task.
document:
  tasks:
    a: {run: "false", retry: {backoff: 1s, factor: 1, jitter: 0}}
scenario:
  limits: {infrastructure_retries_count: 2}
  replicas:
    a: {kind: node-lost, message: "n1 is gone"}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.100  a[0]#1 running
      1.100  a[0]#1 ended as failed: node-lost: n1 is gone
      1.100  n1 failed: node-lost
      1.100  a[0]#1 will be retried
      2.100  a[0]#1 ready again
      2.100  a[0]#2 admitted to n1
      2.100  a[0]#2 launching
      2.200  a[0]#2 running
      3.200  a[0]#2 ended as failed: node-lost: n1 is gone
      3.200  n1 failed: node-lost
      3.200  a[0]#2 will be retried
      4.200  a[0]#2 ready again
      4.200  a[0]#3 admitted to n1
      4.200  a[0]#3 launching
      4.300  a[0]#3 running
      5.300  a[0]#3 ended as failed: node-lost: n1 is gone
      5.300  n1 failed: node-lost
      5.300  a[0]#3 failed: node-lost: n1 is gone
      5.300  a failed: node-lost: n1 is gone
      5.300  failed: a[0]#3 node-lost: n1 is gone

  workflow 1 failed, a[0]#3 node-lost: n1 is gone
    a failed
