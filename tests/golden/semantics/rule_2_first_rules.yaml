# Rule 2 for workflows that were accepted under version 1 of the rules. A failure that a `failed` dependency handles
# does not fail the workflow, even with `fail_fast`.
document:
  fail_fast: true
  tasks:
    work: {run: "false"}
    repair: {run: "true", needs: {work: failed}}
    next: {run: "true", needs: [repair]}
scenario:
  rules: 1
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
      1.100  repair is ready with 1 item
      1.100  repair[0]#1 admitted to n1
      1.100  repair[0]#1 launching
      1.200  repair[0]#1 running
      2.200  repair[0]#1 ended as succeeded
      2.200  repair[0]#1 succeeded
      2.200  repair succeeded
      2.200  next is ready with 1 item
      2.200  next[0]#1 admitted to n1
      2.200  next[0]#1 launching
      2.300  next[0]#1 running
      3.300  next[0]#1 ended as succeeded
      3.300  next[0]#1 succeeded
      3.300  next succeeded
      3.300  succeeded

  workflow 1 succeeded
    work failed
    repair succeeded
    next succeeded
