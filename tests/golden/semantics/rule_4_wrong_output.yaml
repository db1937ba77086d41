# Rule 4. An output of the wrong type fails the task that set it, and that task is not retried.
document:
  fail_fast: false
  tasks:
    parent: {run: work, outputs: {n: int, m: int}, retry: 3}
    reads_m: {run: "echo ${{ tasks.parent.outputs.m }}"}
    reads_n: {run: "echo ${{ tasks.parent.outputs.n }}"}
scenario:
  replicas:
    parent: {outputs: {n: seven, m: "7", other: "1"}, fault: line 3 of $FFD_OUTPUT is not name=value}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  parent is ready with 1 item
      0.000  parent[0]#1 admitted to n1
      0.000  parent[0]#1 launching
      0.100  parent[0]#1 running
      1.100  parent[0]#1 ended as failed: output: the program succeeded, but output n is declared as int, got 'seven'; its other outputs were {"m":7}
      1.100  parent[0]#1 failed: output: the program succeeded, but output n is declared as int, got 'seven'; its other outputs were {"m":7}
      1.100  parent failed: output: the program succeeded, but output n is declared as int, got 'seven'; its other outputs were {"m":7}
      1.100  reads_m skipped: need: parent failed, but the required outcome is success
      1.100  reads_n skipped: need: parent failed, but the required outcome is success
      1.100  failed: parent[0]#1 output: the program succeeded, but output n is declared as int, got 'seven'; its other outputs were {"m":7}

  workflow 1 failed, parent[0]#1 output: the program succeeded, but output n is declared as int, got 'seven'; its other outputs were {"m":7}
    parent failed
    reads_m skipped
    reads_n skipped
