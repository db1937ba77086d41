# In a failed workflow, finally tasks see `run.state` as failed. If they fail too, the workflow keeps its original
# failure cause.
document:
  fail_fast: true
  tasks:
    a: {run: work}
    b: {run: work, needs: [a]}
  finally:
    notify: {run: notify, env: {STATE: "${{ run.state }}"}}
scenario:
  replicas:
    a: {exit: 1}
    notify: {exit: 2}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.100  a[0]#1 running
      1.100  a[0]#1 ended as failed: error: exit code 1
      1.100  a[0]#1 failed: error: exit code 1
      1.100  will end as failed: a[0]#1 error: exit code 1
      1.100  a failed: error: exit code 1
      1.100  b cancelled: fail-fast: a failed: exit code 1
      1.100  main tasks failed, starting any `finally` tasks
      1.100  notify is ready with 1 item
      1.100  notify[0]#1 admitted to n1
      1.100  notify[0]#1 launching with STATE=failed
      1.200  notify[0]#1 running
      2.200  notify[0]#1 ended as failed: error: exit code 2
      2.200  notify[0]#1 failed: error: exit code 2
      2.200  notify failed: error: exit code 2
      2.200  failed: a[0]#1 error: exit code 1

  workflow 1 failed, a[0]#1 error: exit code 1
    a failed
    b cancelled
    notify failed
