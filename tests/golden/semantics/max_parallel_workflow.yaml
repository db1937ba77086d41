# A workflow's `max_parallel` counts the items of all tasks, including finally tasks. An item in backoff holds no slot.
document:
  max_parallel: 2
  fail_fast: false
  tasks:
    a: {run: work, foreach: [1, 2], retry: {max: 1, backoff: 5s, jitter: 0}}
    b: {run: work, foreach: [1, 2, 3]}
  finally:
    notify: {run: notify}
scenario:
  replicas:
    a[0]#1: {exit: 1}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 2 items
      0.000  b is ready with 3 items
      0.000  a[0]#1 admitted to n1
      0.000  a[1]#1 admitted to n1
      0.000  a[0]#1 launching
      0.000  a[1]#1 launching
      0.100  a[0]#1 running
      0.100  a[1]#1 running
      1.100  a[0]#1 ended as failed: error: exit code 1
      1.100  a[0]#1 will be retried
      1.100  b[0]#1 admitted to n1
      1.100  b[0]#1 launching
      1.100  a[1]#1 ended as succeeded
      1.100  a[1]#1 succeeded
      1.100  b[1]#1 admitted to n1
      1.100  b[1]#1 launching
      1.200  b[0]#1 running
      1.200  b[1]#1 running
      2.200  b[0]#1 ended as succeeded
      2.200  b[0]#1 succeeded
      2.200  b[2]#1 admitted to n1
      2.200  b[2]#1 launching
      2.200  b[1]#1 ended as succeeded
      2.200  b[1]#1 succeeded
      2.300  b[2]#1 running
      3.300  b[2]#1 ended as succeeded
      3.300  b[2]#1 succeeded
      3.300  b succeeded
      6.100  a[0]#1 ready again
      6.100  a[0]#2 admitted to n1
      6.100  a[0]#2 launching
      6.200  a[0]#2 running
      7.200  a[0]#2 ended as succeeded
      7.200  a[0]#2 succeeded
      7.200  a succeeded
      7.200  main tasks succeeded, starting any `finally` tasks
      7.200  notify is ready with 1 item
      7.200  notify[0]#1 admitted to n1
      7.200  notify[0]#1 launching
      7.300  notify[0]#1 running
      8.300  notify[0]#1 ended as succeeded
      8.300  notify[0]#1 succeeded
      8.300  notify succeeded
      8.300  succeeded

  workflow 1 succeeded
    a succeeded
    b succeeded
    notify succeeded
