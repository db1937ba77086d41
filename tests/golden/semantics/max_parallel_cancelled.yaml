# Cancellation releases the `max_parallel` slot of a queued item, so `notify` can use the slot.
document:
  max_parallel: 1
  tasks:
    a: {run: work, gang: 2}
    b: {run: work}
  finally:
    notify: {run: notify}
scenario:
  nodes: {count: 2, slots: 1}
  first: cordon n2
  then:
    - 0s: submit
    - 2s: cancel

expected:
      0.000  n2 cordoned by ann
      0.000  > submit
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  b is ready with 1 item
      2.000  > cancel
      2.000  will end as cancelled: cancelled by ann
      2.000  a[0] cancelled: cancelled by ann
      2.000  b[0] cancelled: cancelled by ann
      2.000  a cancelled: cancelled by ann
      2.000  b cancelled: cancelled by ann
      2.000  main tasks cancelled, starting any `finally` tasks
      2.000  notify is ready with 1 item
      2.000  notify[0]#1 admitted to n1
      2.000  notify[0]#1 launching
      2.100  notify[0]#1 running
      3.100  notify[0]#1 ended as succeeded
      3.100  notify[0]#1 succeeded
      3.100  notify succeeded
      3.100  cancelled: cancelled by ann

  workflow 1 cancelled, cancelled by ann
    a cancelled
    b cancelled
    notify succeeded
