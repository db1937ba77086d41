# Rule 8. Failure handlers also wait until the workflow is resumed.
document:
  fail_fast: true
  tasks:
    work: {run: "false"}
    repair: {run: "true", needs: {work: failed}}
scenario:
  replicas:
    work: {exit: 7, run: 3s}
  then:
    - 1s: suspend
    - 10s: resume

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  work is ready with 1 item
      0.000  work[0]#1 admitted to n1
      0.000  work[0]#1 launching
      0.100  work[0]#1 running
      1.000  > suspend
      1.000  suspended by ann
      3.100  work[0]#1 ended as failed: error: exit code 7
      3.100  work[0]#1 failed: error: exit code 7
      3.100  will end as failed: work[0]#1 error: exit code 7
      3.100  work failed: error: exit code 7
      3.100  repair is ready with 1 item
     10.000  > resume
     10.000  resumed by ann
     10.000  repair[0]#1 admitted to n1
     10.000  repair[0]#1 launching
     10.100  repair[0]#1 running
     11.100  repair[0]#1 ended as succeeded
     11.100  repair[0]#1 succeeded
     11.100  repair succeeded
     11.100  failed: work[0]#1 error: exit code 7

  workflow 1 failed, work[0]#1 error: exit code 7
    work failed
    repair succeeded
