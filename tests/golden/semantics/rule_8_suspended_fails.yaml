# Rule 8. In a suspended workflow, `fail_fast` still stops running tasks. Finally tasks wait until the workflow is
# resumed.
document:
  fail_fast: true
  tasks:
    a: {run: "true"}
    b: {run: "true"}
  finally:
    notify: {run: notify}
scenario:
  replicas:
    a: {exit: 1, run: 2s}
    b: {run: 1h}
  then:
    - 1s: suspend
    - 10s: resume

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  b is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  b[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.000  b[0]#1 launching
      0.100  a[0]#1 running
      0.100  b[0]#1 running
      1.000  > suspend
      1.000  suspended by ann
      2.100  a[0]#1 ended as failed: error: exit code 1
      2.100  a[0]#1 failed: error: exit code 1
      2.100  will end as failed: a[0]#1 error: exit code 1
      2.100  a failed: error: exit code 1
      2.100  b[0]#1 stopping: fail-fast: a failed: exit code 1
      2.300  b[0]#1 ended as cancelled: fail-fast: a failed: exit code 1
      2.300  b[0]#1 cancelled: fail-fast: a failed: exit code 1
      2.300  b cancelled: fail-fast: a failed: exit code 1
      2.300  main tasks failed, starting any `finally` tasks
      2.300  notify is ready with 1 item
     10.000  > resume
     10.000  resumed by ann
     10.000  notify[0]#1 admitted to n1
     10.000  notify[0]#1 launching
     10.100  notify[0]#1 running
     11.100  notify[0]#1 ended as succeeded
     11.100  notify[0]#1 succeeded
     11.100  notify succeeded
     11.100  failed: a[0]#1 error: exit code 1

  workflow 1 failed, a[0]#1 error: exit code 1
    a failed
    b cancelled
    notify succeeded
