# A fan-out over an empty list succeeds, and its outputs are empty lists.
document:
  tasks:
    none: {run: work, foreach: "${{ range(0) }}", outputs: {x: int}}
    child: {run: work, env: {ALL: "${{ tasks.none.outputs.x }}", N: "${{ size(tasks.none.outputs.x) }}"}}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  none is ready with 0 items
      0.000  none succeeded
      0.000  child is ready with 1 item
      0.000  child[0]#1 admitted to n1
      0.000  child[0]#1 launching with ALL=[], N=0
      0.100  child[0]#1 running
      1.100  child[0]#1 ended as succeeded
      1.100  child[0]#1 succeeded
      1.100  child succeeded
      1.100  succeeded

  workflow 1 succeeded
    none succeeded
    child succeeded
