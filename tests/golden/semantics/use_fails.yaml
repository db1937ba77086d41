# A failure in a sub-workflow fails the parent workflow. Tasks with a `done` dependency on the sub-workflow still run,
# and the sub-workflow's finally tasks run at the end.
document:
  fail_fast: true
  tasks:
    train:
      use:
        tasks:
          load: {run: load}
          fit: {needs: [load], run: fit}
        finally:
          notify: {command: [notify, "${{ run.state }}"]}
    report: {needs: [train], run: report}
    repair: {needs: {train: done}, when: tasks.train.state == "failed", run: repair}
  finally:
    tell: {command: [tell, "${{ tasks.train.state }}"]}
scenario:
  replicas:
    train__load#1: {exit: 1}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  train__load is ready with 1 item
      0.000  train__load[0]#1 admitted to n1
      0.000  train__load[0]#1 launching
      0.100  train__load[0]#1 running
      1.100  train__load[0]#1 ended as failed: error: exit code 1
      1.100  train__load[0]#1 failed: error: exit code 1
      1.100  will end as failed: train__load[0]#1 error: exit code 1
      1.100  train__load failed: error: exit code 1
      1.100  train__fit cancelled: fail-fast: train__load failed: exit code 1
      1.100  train failed: train__load failed
      1.100  report cancelled: fail-fast: train__load failed: exit code 1
      1.100  repair is ready with 1 item
      1.100  repair[0]#1 admitted to n1
      1.100  repair[0]#1 launching
      1.200  repair[0]#1 running
      2.200  repair[0]#1 ended as succeeded
      2.200  repair[0]#1 succeeded
      2.200  repair succeeded
      2.200  main tasks failed, starting any `finally` tasks
      2.200  train__notify is ready with 1 item
      2.200  tell is ready with 1 item
      2.200  train__notify[0]#1 admitted to n1
      2.200  tell[0]#1 admitted to n1
      2.200  train__notify[0]#1 launching with argv=notify failed
      2.200  tell[0]#1 launching with argv=tell failed
      2.300  train__notify[0]#1 running
      2.300  tell[0]#1 running
      3.300  train__notify[0]#1 ended as succeeded
      3.300  train__notify[0]#1 succeeded
      3.300  train__notify succeeded
      3.300  tell[0]#1 ended as succeeded
      3.300  tell[0]#1 succeeded
      3.300  tell succeeded
      3.300  failed: train__load[0]#1 error: exit code 1

  workflow 1 failed, train__load[0]#1 error: exit code 1
    train__load failed
    train__fit cancelled
    train cancelled
    report cancelled
    repair succeeded
    train__notify succeeded
    tell succeeded
