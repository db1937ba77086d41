# Rule 1. A task is ready when every dependency has the required outcome. `bad` fails, so `on_bad` and `after_bad`
# (`done`) run, and `behind_bad` is skipped. `never` is skipped because it requires `good` to fail.
document:
  fail_fast: false
  tasks:
    good: {run: "true"}
    bad: {run: "false"}
    both: {run: "true", needs: [good, slow]}
    slow: {run: "true"}
    behind_bad: {run: "true", needs: [bad]}
    on_bad: {run: "true", needs: {bad: failed}}
    after_bad: {run: "true", needs: {bad: done}}
    never: {run: "true", needs: {good: failed}}
scenario:
  replicas:
    bad: {exit: 1, run: 500ms}
    slow: {run: 3s}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  good is ready with 1 item
      0.000  bad is ready with 1 item
      0.000  slow is ready with 1 item
      0.000  good[0]#1 admitted to n1
      0.000  bad[0]#1 admitted to n1
      0.000  slow[0]#1 admitted to n1
      0.000  good[0]#1 launching
      0.000  bad[0]#1 launching
      0.000  slow[0]#1 launching
      0.100  good[0]#1 running
      0.100  bad[0]#1 running
      0.100  slow[0]#1 running
      0.600  bad[0]#1 ended as failed: error: exit code 1
      0.600  bad[0]#1 failed: error: exit code 1
      0.600  bad failed: error: exit code 1
      0.600  behind_bad skipped: need: bad failed, but the required outcome is success
      0.600  on_bad is ready with 1 item
      0.600  after_bad is ready with 1 item
      0.600  on_bad[0]#1 admitted to n1
      0.600  after_bad[0]#1 admitted to n1
      0.600  on_bad[0]#1 launching
      0.600  after_bad[0]#1 launching
      0.700  on_bad[0]#1 running
      0.700  after_bad[0]#1 running
      1.100  good[0]#1 ended as succeeded
      1.100  good[0]#1 succeeded
      1.100  good succeeded
      1.100  never skipped: need: good succeeded, but the required outcome is failed
      1.700  on_bad[0]#1 ended as succeeded
      1.700  on_bad[0]#1 succeeded
      1.700  on_bad succeeded
      1.700  after_bad[0]#1 ended as succeeded
      1.700  after_bad[0]#1 succeeded
      1.700  after_bad succeeded
      3.100  slow[0]#1 ended as succeeded
      3.100  slow[0]#1 succeeded
      3.100  slow succeeded
      3.100  both is ready with 1 item
      3.100  both[0]#1 admitted to n1
      3.100  both[0]#1 launching
      3.200  both[0]#1 running
      4.200  both[0]#1 ended as succeeded
      4.200  both[0]#1 succeeded
      4.200  both succeeded
      4.200  failed: bad[0]#1 error: exit code 1

  workflow 1 failed, bad[0]#1 error: exit code 1
    good succeeded
    bad failed
    both succeeded
    slow succeeded
    behind_bad skipped
    on_bad succeeded
    after_bad succeeded
    never skipped
