# Rule 3. A failure handler can fail and have a handler of its own. Later failures do not stop the handlers of the first
# failure. `needs_other` is skipped because it also depends on a stopped task. `report` waits for both of its
# dependencies to end.
document:
  fail_fast: true
  tasks:
    work: {run: "false"}
    other: {run: "true"}
    repair: {run: "false", needs: {work: failed}, retry: {max: 1, backoff: 1s, jitter: 0}}
    call_help: {run: "true", needs: {repair: failed}}
    needs_other: {run: "true", needs: {work: failed, other: success}}
    report: {run: "true", needs: {work: done, other: done}}
scenario:
  replicas:
    work: {exit: 7}
    other: {run: 1h, stop: 3s}
    repair: {exit: 8}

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
      1.100  repair is ready with 1 item
      1.100  repair[0]#1 admitted to n1
      1.100  repair[0]#1 launching
      1.200  repair[0]#1 running
      2.200  repair[0]#1 ended as failed: error: exit code 8
      2.200  repair[0]#1 will be retried
      3.200  repair[0]#1 ready again
      3.200  repair[0]#2 admitted to n1
      3.200  repair[0]#2 launching
      3.300  repair[0]#2 running
      4.100  other[0]#1 ended as cancelled: fail-fast: work failed: exit code 7
      4.100  other[0]#1 cancelled: fail-fast: work failed: exit code 7
      4.100  other cancelled: fail-fast: work failed: exit code 7
      4.100  needs_other skipped: need: other cancelled, but the required outcome is success
      4.100  report is ready with 1 item
      4.100  report[0]#1 admitted to n1
      4.100  report[0]#1 launching
      4.200  report[0]#1 running
      4.300  repair[0]#2 ended as failed: error: exit code 8
      4.300  repair[0]#2 failed: error: exit code 8
      4.300  repair failed: error: exit code 8
      4.300  call_help is ready with 1 item
      4.300  call_help[0]#1 admitted to n1
      4.300  call_help[0]#1 launching
      4.400  call_help[0]#1 running
      5.200  report[0]#1 ended as succeeded
      5.200  report[0]#1 succeeded
      5.200  report succeeded
      5.400  call_help[0]#1 ended as succeeded
      5.400  call_help[0]#1 succeeded
      5.400  call_help succeeded
      5.400  failed: work[0]#1 error: exit code 7

  workflow 1 failed, work[0]#1 error: exit code 7
    work failed
    other cancelled
    repair failed
    call_help succeeded
    needs_other skipped
    report succeeded
