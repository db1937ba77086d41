# Rule 2. Without `fail_fast`, the other tasks continue. The workflow's failure cause is the earliest failure that is
# not allowed (`first`). A skip never counts as success, so both `behind` and `waits` are skipped.
document:
  fail_fast: false
  tasks:
    allowed: {run: "false", allow_failure: true}
    cleanup: {run: "true", needs: {allowed: done}}
    later: {run: "false"}
    first: {run: "false"}
    behind: {run: "true", needs: [first]}
    waits: {run: "true", needs: [behind]}
scenario:
  replicas:
    allowed: {exit: 1, run: 100ms}
    first: {exit: 2, run: 500ms}
    later: {exit: 3, run: 2s}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  allowed is ready with 1 item
      0.000  later is ready with 1 item
      0.000  first is ready with 1 item
      0.000  first[0]#1 admitted to n1
      0.000  allowed[0]#1 admitted to n1
      0.000  later[0]#1 admitted to n1
      0.000  first[0]#1 launching
      0.000  allowed[0]#1 launching
      0.000  later[0]#1 launching
      0.100  first[0]#1 running
      0.100  allowed[0]#1 running
      0.100  later[0]#1 running
      0.200  allowed[0]#1 ended as failed: error: exit code 1
      0.200  allowed[0]#1 failed: error: exit code 1
      0.200  allowed failed: error: exit code 1
      0.200  cleanup is ready with 1 item
      0.200  cleanup[0]#1 admitted to n1
      0.200  cleanup[0]#1 launching
      0.300  cleanup[0]#1 running
      0.600  first[0]#1 ended as failed: error: exit code 2
      0.600  first[0]#1 failed: error: exit code 2
      0.600  first failed: error: exit code 2
      0.600  behind skipped: need: first failed, but the required outcome is success
      0.600  waits skipped: need: behind skipped, but the required outcome is success
      1.300  cleanup[0]#1 ended as succeeded
      1.300  cleanup[0]#1 succeeded
      1.300  cleanup succeeded
      2.100  later[0]#1 ended as failed: error: exit code 3
      2.100  later[0]#1 failed: error: exit code 3
      2.100  later failed: error: exit code 3
      2.100  failed: first[0]#1 error: exit code 2

  workflow 1 failed, first[0]#1 error: exit code 2
    allowed failed
    cleanup succeeded
    later failed
    first failed
    behind skipped
    waits skipped
