# `timeout.start` limits the time from launching to running. Exceeding it is an infrastructure failure, so it does not
# consume a retry.
document:
  tasks:
    a: {run: work, timeout: {start: 3s}, retry: {max: 0, backoff: 1s, jitter: 0}}
scenario:
  replicas:
    a#1: {start: 1h}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      3.000  a[0]#1 stopping: launch: not all replicas started in time
      3.200  a[0]#1 ended as failed: launch: not all replicas started in time
      3.200  a[0]#1 will be retried
      4.200  a[0]#1 ready again
      4.200  a[0]#2 admitted to n1
      4.200  a[0]#2 launching
      4.300  a[0]#2 running
      5.300  a[0]#2 ended as succeeded
      5.300  a[0]#2 succeeded
      5.300  a succeeded
      5.300  succeeded

  workflow 1 succeeded
    a succeeded
