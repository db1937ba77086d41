# Rule 1. `not-failed` detects a failure anywhere upstream. `train` is skipped because the failure of `fetch` skipped
# its dependency. `check` is skipped by its own `when`, but it has an upstream failure, so `use` is skipped too. `join`
# is skipped only after `slow` ends, because only then is it known that `after` must not run.
document:
  fail_fast: false
  tasks:
    fetch: {run: "false"}
    unpack: {run: "true", needs: [fetch]}
    index: {run: "true", needs: [unpack]}
    train: {run: "true", needs: {index: not-failed}}
    check: {run: "true", needs: {fetch: done}, when: "false"}
    use: {run: "true", needs: {check: not-failed}}
    off: {run: "true", when: "false"}
    slow: {run: "false"}
    join: {run: "true", needs: [off, slow]}
    after: {run: "true", needs: {join: not-failed}}
scenario:
  replicas:
    fetch: {exit: 1}
    slow: {exit: 2, run: 5s}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  fetch is ready with 1 item
      0.000  off skipped: expression: the `when` condition is false: false
      0.000  slow is ready with 1 item
      0.000  fetch[0]#1 admitted to n1
      0.000  slow[0]#1 admitted to n1
      0.000  fetch[0]#1 launching
      0.000  slow[0]#1 launching
      0.100  fetch[0]#1 running
      0.100  slow[0]#1 running
      1.100  fetch[0]#1 ended as failed: error: exit code 1
      1.100  fetch[0]#1 failed: error: exit code 1
      1.100  fetch failed: error: exit code 1
      1.100  unpack skipped: need: fetch failed, but the required outcome is success
      1.100  check skipped: expression: the `when` condition is false: false
      1.100  index skipped: need: unpack skipped after a failure, but the required outcome is success
      1.100  use skipped: need: check skipped after a failure, but the required outcome is not-failed
      1.100  train skipped: need: index skipped after a failure, but the required outcome is not-failed
      5.100  slow[0]#1 ended as failed: error: exit code 2
      5.100  slow[0]#1 failed: error: exit code 2
      5.100  slow failed: error: exit code 2
      5.100  join skipped: need: off skipped, but the required outcome is success
      5.100  after skipped: need: join skipped after a failure, but the required outcome is not-failed
      5.100  failed: fetch[0]#1 error: exit code 1

  workflow 1 failed, fetch[0]#1 error: exit code 1
    fetch failed
    unpack skipped
    index skipped
    train skipped
    check skipped
    use skipped
    off skipped
    slow failed
    join skipped
    after skipped
