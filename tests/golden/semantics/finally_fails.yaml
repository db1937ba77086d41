# A failed finally task fails the workflow and is reported as the cause. `fail_fast` does not stop the other finally
# tasks.
document:
  tasks:
    a: {run: work}
  finally:
    first: {run: notify}
    second: {run: notify}
    third: {run: notify, needs: [first]}
scenario:
  replicas:
    first: {exit: 1}
    second: {run: 3s}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.100  a[0]#1 running
      1.100  a[0]#1 ended as succeeded
      1.100  a[0]#1 succeeded
      1.100  a succeeded
      1.100  main tasks succeeded, starting any `finally` tasks
      1.100  first is ready with 1 item
      1.100  second is ready with 1 item
      1.100  first[0]#1 admitted to n1
      1.100  second[0]#1 admitted to n1
      1.100  first[0]#1 launching
      1.100  second[0]#1 launching
      1.200  first[0]#1 running
      1.200  second[0]#1 running
      2.200  first[0]#1 ended as failed: error: exit code 1
      2.200  first[0]#1 failed: error: exit code 1
      2.200  first failed: error: exit code 1
      2.200  third skipped: need: first failed, but the required outcome is success
      4.200  second[0]#1 ended as succeeded
      4.200  second[0]#1 succeeded
      4.200  second succeeded
      4.200  failed: first[0]#1 error: exit code 1

  workflow 1 failed, first[0]#1 error: exit code 1
    a succeeded
    first failed
    second succeeded
    third skipped
