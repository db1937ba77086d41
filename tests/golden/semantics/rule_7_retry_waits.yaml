# Rule 7. A retry resets every task downstream of `work`, including successful ones. `cleanup` runs again, and `on_bad`
# is skipped because `work` now succeeds. `skipped` and `aside` are unaffected.
document:
  fail_fast: false
  tasks:
    work: {run: "true"}
    on_bad: {run: "true", needs: {work: failed}}
    cleanup: {run: "true", needs: {work: done}}
    report: {run: "true", needs: {work: done}}
    skipped: {run: "true", when: "false"}
    aside: {run: "true"}
    behind: {run: "true", needs: [work]}
scenario:
  replicas:
    work#1: {exit: 1}
    report#1: {exit: 2}
  then:
    - 10s: retry

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  work is ready with 1 item
      0.000  skipped skipped: expression: the `when` condition is false: false
      0.000  aside is ready with 1 item
      0.000  work[0]#1 admitted to n1
      0.000  aside[0]#1 admitted to n1
      0.000  work[0]#1 launching
      0.000  aside[0]#1 launching
      0.100  work[0]#1 running
      0.100  aside[0]#1 running
      1.100  work[0]#1 ended as failed: error: exit code 1
      1.100  work[0]#1 failed: error: exit code 1
      1.100  work failed: error: exit code 1
      1.100  on_bad is ready with 1 item
      1.100  cleanup is ready with 1 item
      1.100  report is ready with 1 item
      1.100  behind skipped: need: work failed, but the required outcome is success
      1.100  on_bad[0]#1 admitted to n1
      1.100  cleanup[0]#1 admitted to n1
      1.100  report[0]#1 admitted to n1
      1.100  on_bad[0]#1 launching
      1.100  cleanup[0]#1 launching
      1.100  report[0]#1 launching
      1.100  aside[0]#1 ended as succeeded
      1.100  aside[0]#1 succeeded
      1.100  aside succeeded
      1.200  on_bad[0]#1 running
      1.200  cleanup[0]#1 running
      1.200  report[0]#1 running
      2.200  on_bad[0]#1 ended as succeeded
      2.200  on_bad[0]#1 succeeded
      2.200  on_bad succeeded
      2.200  cleanup[0]#1 ended as succeeded
      2.200  cleanup[0]#1 succeeded
      2.200  cleanup succeeded
      2.200  report[0]#1 ended as failed: error: exit code 2
      2.200  report[0]#1 failed: error: exit code 2
      2.200  report failed: error: exit code 2
      2.200  failed: work[0]#1 error: exit code 1
     10.000  > retry
     10.000  retried by ann, round 2
     10.000  work[0]#2 admitted to n1
     10.000  work[0]#2 launching
     10.100  work[0]#2 running
     11.100  work[0]#2 ended as succeeded
     11.100  work[0]#2 succeeded
     11.100  work succeeded
     11.100  on_bad skipped: need: work succeeded, but the required outcome is failed
     11.100  cleanup is ready with 1 item
     11.100  report is ready with 1 item
     11.100  behind is ready with 1 item
     11.100  cleanup[0]#2 admitted to n1
     11.100  report[0]#2 admitted to n1
     11.100  behind[0]#1 admitted to n1
     11.100  cleanup[0]#2 launching
     11.100  report[0]#2 launching
     11.100  behind[0]#1 launching
     11.200  cleanup[0]#2 running
     11.200  report[0]#2 running
     11.200  behind[0]#1 running
     12.200  cleanup[0]#2 ended as succeeded
     12.200  cleanup[0]#2 succeeded
     12.200  cleanup succeeded
     12.200  report[0]#2 ended as succeeded
     12.200  report[0]#2 succeeded
     12.200  report succeeded
     12.200  behind[0]#1 ended as succeeded
     12.200  behind[0]#1 succeeded
     12.200  behind succeeded
     12.200  succeeded

  workflow 1 succeeded
    work succeeded
    on_bad skipped
    cleanup succeeded
    report succeeded
    skipped skipped
    aside succeeded
    behind succeeded
