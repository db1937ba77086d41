# `timeout.run` limits the running time. Exceeding it is the task's own failure, so it consumes a retry.
document:
  tasks:
    a: {run: sleep, timeout: 2s, retry: {max: 1, backoff: 1s, jitter: 0}}
scenario:
  replicas:
    a#1: {start: 5s, run: 1h}
    a#2: {run: 1s}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      5.000  a[0]#1 running
      7.000  a[0]#1 stopping: timeout: ran longer than 2s
      7.200  a[0]#1 ended as failed: timeout: ran longer than 2s
      7.200  a[0]#1 will be retried
      8.200  a[0]#1 ready again
      8.200  a[0]#2 admitted to n1
      8.200  a[0]#2 launching
      8.300  a[0]#2 running
      9.300  a[0]#2 ended as succeeded
      9.300  a[0]#2 succeeded
      9.300  a succeeded
      9.300  succeeded

  workflow 1 succeeded
    a succeeded
