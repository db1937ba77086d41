# Rule 2. A failure fails the workflow even if its handlers (a repair and a log upload) succeed, and finally tasks see
# the failure. `fail_fast` stops `other`, but the handlers and their downstream tasks still run.
document:
  fail_fast: true
  tasks:
    work: {run: "false"}
    repair: {run: "true", needs: {work: failed}}
    upload_logs: {run: "true", needs: {work: done}}
    next: {run: "true", needs: [repair]}
    other: {run: "true"}
    behind_other: {run: "true", needs: {other: done}}
  finally:
    tell: {run: mail, env: {STATE: "${{ run.state }}"}}
scenario:
  replicas:
    work: {exit: 7}
    other: {run: 1h}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  work is ready with 1 item
      0.000  other is ready with 1 item
      0.000  work[0]#1 admitted to n1
      0.000  other[0]#1 admitted to n1
      0.000  work[0]#1 launching
      0.000  other[0]#1 launching
      0.100  work[0]#1 running
      0.100  other[0]#1 running
      1.100  work[0]#1 ended as failed: error: exit code 7
      1.100  work[0]#1 failed: error: exit code 7
      1.100  will end as failed: work[0]#1 error: exit code 7
      1.100  work failed: error: exit code 7
      1.100  other[0]#1 stopping: fail-fast: work failed: exit code 7
      1.100  behind_other cancelled: fail-fast: work failed: exit code 7
      1.100  repair is ready with 1 item
      1.100  upload_logs is ready with 1 item
      1.100  repair[0]#1 admitted to n1
      1.100  upload_logs[0]#1 admitted to n1
      1.100  repair[0]#1 launching
      1.100  upload_logs[0]#1 launching
      1.200  repair[0]#1 running
      1.200  upload_logs[0]#1 running
      1.300  other[0]#1 ended as cancelled: fail-fast: work failed: exit code 7
      1.300  other[0]#1 cancelled: fail-fast: work failed: exit code 7
      1.300  other cancelled: fail-fast: work failed: exit code 7
      2.200  repair[0]#1 ended as succeeded
      2.200  repair[0]#1 succeeded
      2.200  repair succeeded
      2.200  next is ready with 1 item
      2.200  next[0]#1 admitted to n1
      2.200  next[0]#1 launching
      2.200  upload_logs[0]#1 ended as succeeded
      2.200  upload_logs[0]#1 succeeded
      2.200  upload_logs succeeded
      2.300  next[0]#1 running
      3.300  next[0]#1 ended as succeeded
      3.300  next[0]#1 succeeded
      3.300  next succeeded
      3.300  main tasks failed, starting any `finally` tasks
      3.300  tell is ready with 1 item
      3.300  tell[0]#1 admitted to n1
      3.300  tell[0]#1 launching with STATE=failed
      3.400  tell[0]#1 running
      4.400  tell[0]#1 ended as succeeded
      4.400  tell[0]#1 succeeded
      4.400  tell succeeded
      4.400  failed: work[0]#1 error: exit code 7

  workflow 1 failed, work[0]#1 error: exit code 7
    work failed
    repair succeeded
    upload_logs succeeded
    next succeeded
    other cancelled
    behind_other cancelled
    tell succeeded
