# Rule 6. Cancellation also applies to failure handlers.
document:
  fail_fast: true
  tasks:
    work: {run: "false"}
    repair: {run: "true", needs: {work: failed}}
    next: {run: "true", needs: {repair: done}}
scenario:
  replicas:
    work: {exit: 7}
    repair: {run: 1h}
  then:
    - 3s: cancel

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  work is ready with 1 item
      0.000  work[0]#1 admitted to n1
      0.000  work[0]#1 launching
      0.100  work[0]#1 running
      1.100  work[0]#1 ended as failed: error: exit code 7
      1.100  work[0]#1 failed: error: exit code 7
      1.100  will end as failed: work[0]#1 error: exit code 7
      1.100  work failed: error: exit code 7
      1.100  repair is ready with 1 item
      1.100  repair[0]#1 admitted to n1
      1.100  repair[0]#1 launching
      1.200  repair[0]#1 running
      3.000  > cancel
      3.000  will end as cancelled: cancelled by ann
      3.000  repair[0]#1 stopping: cancelled by ann
      3.000  next cancelled: cancelled by ann
      3.200  repair[0]#1 ended as cancelled: cancelled by ann
      3.200  repair[0]#1 cancelled: cancelled by ann
      3.200  repair cancelled: cancelled by ann
      3.200  cancelled: cancelled by ann

  workflow 1 cancelled, cancelled by ann
    work failed
    repair cancelled
    next cancelled
