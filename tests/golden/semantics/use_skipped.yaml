# The `when` and `needs` of a task with `use` apply to the whole sub-workflow. If the task is skipped, even the
# sub-workflow's cleanup does not run.
document:
  tasks:
    a: {run: a}
    train:
      needs: [a]
      when: "false"
      use:
        tasks:
          fit: {run: fit}
          tidy: {needs: {fit: done}, run: tidy}
        finally:
          notify: {run: notify}
    next: {needs: [train], run: next}
    also: {needs: {train: not-failed}, run: also}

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
      1.100  train__fit skipped: expression: the `when` condition is false: false
      1.100  train__tidy skipped: expression: the `when` condition is false: false
      1.100  train skipped: expression: the `when` condition is false: false
      1.100  next skipped: need: train skipped, but the required outcome is success
      1.100  also is ready with 1 item
      1.100  also[0]#1 admitted to n1
      1.100  also[0]#1 launching
      1.200  also[0]#1 running
      2.200  also[0]#1 ended as succeeded
      2.200  also[0]#1 succeeded
      2.200  also succeeded
      2.200  main tasks succeeded, starting any `finally` tasks
      2.200  train__notify skipped: expression: the sub-workflow train did not start
      2.200  succeeded

  workflow 1 succeeded
    a succeeded
    train__fit skipped
    train__tidy skipped
    train skipped
    next skipped
    also succeeded
    train__notify skipped
