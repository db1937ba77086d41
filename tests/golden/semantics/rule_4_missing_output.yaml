# Rule 4. A task that reads an unset output fails with an explanation and is not retried.
document:
  tasks:
    parent: {run: work, outputs: {n: int}}
    child: {run: "echo ${{ tasks.parent.outputs.n }}", retry: 3}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  parent is ready with 1 item
      0.000  parent[0]#1 admitted to n1
      0.000  parent[0]#1 launching
      0.100  parent[0]#1 running
      1.100  parent[0]#1 ended as succeeded; warning: output n is declared, but was not set
      1.100  parent[0]#1 succeeded
      1.100  parent succeeded
      1.100  child is ready with 1 item
      1.100  child[0]#1 admitted to n1
      1.100  child[0]#1 ended as failed: input: `tasks.parent.outputs.n` has no value: parent succeeded without it: output n is declared, but was not set
      1.100  child[0]#1 failed: input: `tasks.parent.outputs.n` has no value: parent succeeded without it: output n is declared, but was not set
      1.100  child failed: input: `tasks.parent.outputs.n` has no value: parent succeeded without it: output n is declared, but was not set
      1.100  failed: child[0]#1 input: `tasks.parent.outputs.n` has no value: parent succeeded without it: output n is declared, but was not set

  workflow 1 failed, child[0]#1 input: `tasks.parent.outputs.n` has no value: parent succeeded without it: output n is declared, but was not set
    parent succeeded
    child failed
