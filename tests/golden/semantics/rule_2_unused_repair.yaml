# Rule 2. A failure also fails the workflow when its handler is disabled.
document:
  params: {auto_repair: false}
  tasks:
    work: {run: "false"}
    repair: {run: "true", needs: {work: failed}, when: params.auto_repair}
  finally:
    tell: {run: mail, env: {STATE: "${{ run.state }}"}}
scenario:
  replicas:
    work: {exit: 7}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  work is ready with 1 item
      0.000  work[0]#1 admitted to n1
      0.000  work[0]#1 launching
      0.100  work[0]#1 running
      1.100  work[0]#1 ended as failed: error: exit code 7
      1.100  work[0]#1 failed: error: exit code 7
      1.100  work failed: error: exit code 7
      1.100  repair skipped: expression: the `when` condition is false: params.auto_repair
      1.100  main tasks failed, starting any `finally` tasks
      1.100  tell is ready with 1 item
      1.100  tell[0]#1 admitted to n1
      1.100  tell[0]#1 launching with STATE=failed
      1.200  tell[0]#1 running
      2.200  tell[0]#1 ended as succeeded
      2.200  tell[0]#1 succeeded
      2.200  tell succeeded
      2.200  failed: work[0]#1 error: exit code 7

  workflow 1 failed, work[0]#1 error: exit code 7
    work failed
    repair skipped
    tell succeeded
