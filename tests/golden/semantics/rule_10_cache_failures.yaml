# Rule 10. A result is not cached if the item failed, ran downstream of a failure or lacks an output. The result of a
# successful retry is cached.
document:
  params: {x: 1}
  fail_fast: false
  defaults: {cache: true}
  tasks:
    good: {run: good}
    flaky: {run: flaky, allow_failure: false}
    mend: {run: mend, needs: {flaky: failed}}
    lacking: {run: lacking, outputs: {loss: float}}
    report: {run: report, needs: [flaky]}
scenario:
  replicas:
    flaky#1: {exit: 1}
  then:
    - 10s: submit
    - 20s: retry
    - 30s: submit

expected:
      0.000  1 accepted as demo.1
      0.000  1 started
      0.000  1 good is ready with 1 item
      0.000  1 flaky is ready with 1 item
      0.000  1 lacking is ready with 1 item
      0.000  1 flaky[0]#1 admitted to n1
      0.000  1 good[0]#1 admitted to n1
      0.000  1 lacking[0]#1 admitted to n1
      0.000  1 flaky[0]#1 launching
      0.000  1 good[0]#1 launching
      0.000  1 lacking[0]#1 launching
      0.100  1 flaky[0]#1 running
      0.100  1 good[0]#1 running
      0.100  1 lacking[0]#1 running
      1.100  1 flaky[0]#1 ended as failed: error: exit code 1
      1.100  1 flaky[0]#1 failed: error: exit code 1
      1.100  1 flaky failed: error: exit code 1
      1.100  1 mend is ready with 1 item
      1.100  1 report skipped: need: flaky failed, but the required outcome is success
      1.100  1 mend[0]#1 admitted to n1
      1.100  1 mend[0]#1 launching
      1.100  1 good[0]#1 ended as succeeded
      1.100  1 good[0]#1 succeeded
      1.100  1 good succeeded
      1.100  1 lacking[0]#1 ended as succeeded; warning: output loss is declared, but was not set
      1.100  1 lacking[0]#1 succeeded
      1.100  1 lacking succeeded
      1.200  1 mend[0]#1 running
      2.200  1 mend[0]#1 ended as succeeded
      2.200  1 mend[0]#1 succeeded
      2.200  1 mend succeeded
      2.200  1 failed: flaky[0]#1 error: exit code 1
     10.000  > submit
     10.000  2 accepted as demo.2
     10.000  2 started
     10.000  2 good is ready with 1 item
     10.000  2 flaky is ready with 1 item
     10.000  2 lacking is ready with 1 item
     10.000  2 good[0] succeeded with the cached result of demo.1/good
     10.000  2 good succeeded
     10.000  2 flaky[0]#1 admitted to n1
     10.000  2 lacking[0]#1 admitted to n1
     10.000  2 flaky[0]#1 launching
     10.000  2 lacking[0]#1 launching
     10.100  2 flaky[0]#1 running
     10.100  2 lacking[0]#1 running
     11.100  2 flaky[0]#1 ended as failed: error: exit code 1
     11.100  2 flaky[0]#1 failed: error: exit code 1
     11.100  2 flaky failed: error: exit code 1
     11.100  2 mend is ready with 1 item
     11.100  2 report skipped: need: flaky failed, but the required outcome is success
     11.100  2 mend[0]#1 admitted to n1
     11.100  2 mend[0]#1 launching
     11.100  2 lacking[0]#1 ended as succeeded; warning: output loss is declared, but was not set
     11.100  2 lacking[0]#1 succeeded
     11.100  2 lacking succeeded
     11.200  2 mend[0]#1 running
     12.200  2 mend[0]#1 ended as succeeded
     12.200  2 mend[0]#1 succeeded
     12.200  2 mend succeeded
     12.200  2 failed: flaky[0]#1 error: exit code 1
     20.000  > retry
     20.000  1 retried by ann, round 2
     20.000  1 flaky[0]#2 admitted to n1
     20.000  1 flaky[0]#2 launching
     20.100  1 flaky[0]#2 running
     21.100  1 flaky[0]#2 ended as succeeded
     21.100  1 flaky[0]#2 succeeded
     21.100  1 flaky succeeded
     21.100  1 mend skipped: need: flaky succeeded, but the required outcome is failed
     21.100  1 report is ready with 1 item
     21.100  1 report[0]#1 admitted to n1
     21.100  1 report[0]#1 launching
     21.200  1 report[0]#1 running
     22.200  1 report[0]#1 ended as succeeded
     22.200  1 report[0]#1 succeeded
     22.200  1 report succeeded
     22.200  1 succeeded
     30.000  > submit
     30.000  3 accepted as demo.3
     30.000  3 started
     30.000  3 good is ready with 1 item
     30.000  3 flaky is ready with 1 item
     30.000  3 lacking is ready with 1 item
     30.000  3 good[0] succeeded with the cached result of demo.1/good
     30.000  3 flaky[0] succeeded with the cached result of demo.1/flaky
     30.000  3 good succeeded
     30.000  3 flaky succeeded
     30.000  3 mend skipped: need: flaky succeeded, but the required outcome is failed
     30.000  3 report is ready with 1 item
     30.000  3 report[0] succeeded with the cached result of demo.1/report
     30.000  3 report succeeded
     30.000  3 lacking[0]#1 admitted to n1
     30.000  3 lacking[0]#1 launching
     30.100  3 lacking[0]#1 running
     31.100  3 lacking[0]#1 ended as succeeded; warning: output loss is declared, but was not set
     31.100  3 lacking[0]#1 succeeded
     31.100  3 lacking succeeded
     31.100  3 succeeded

  workflow 1 succeeded
    good succeeded
    flaky succeeded
    mend skipped
    lacking succeeded
    report succeeded
  workflow 2 failed, flaky[0]#1 error: exit code 1
    good succeeded
    flaky failed
    mend succeeded
    lacking succeeded
    report skipped
  workflow 3 succeeded
    good succeeded
    flaky succeeded
    mend skipped
    lacking succeeded
    report succeeded
