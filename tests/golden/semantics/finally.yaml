# Finally tasks run after all main tasks, in dependency order. They can read `run.state`, the state of every task and
# the outputs of successful tasks. Rule 2 also applies to them: `first` is allowed to fail.
document:
  tasks:
    a: {run: work, outputs: {x: int}}
    b: {run: work}
  finally:
    first: {run: notify, env: {STATE: "${{ run.state }}", X: "${{ tasks.a.outputs.x }}", B: "${{ tasks.b.state }}"}, allow_failure: true}
    second: {run: work, needs: {first: done}}
    third: {run: work, needs: [second]}
scenario:
  replicas:
    a: {outputs: {x: "5"}}
    first: {exit: 1}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  b is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  b[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.000  b[0]#1 launching
      0.100  a[0]#1 running
      0.100  b[0]#1 running
      1.100  a[0]#1 ended as succeeded
      1.100  a[0]#1 succeeded
      1.100  a succeeded
      1.100  b[0]#1 ended as succeeded
      1.100  b[0]#1 succeeded
      1.100  b succeeded
      1.100  main tasks succeeded, starting any `finally` tasks
      1.100  first is ready with 1 item
      1.100  first[0]#1 admitted to n1
      1.100  first[0]#1 launching with STATE=succeeded, X=5, B=succeeded
      1.200  first[0]#1 running
      2.200  first[0]#1 ended as failed: error: exit code 1
      2.200  first[0]#1 failed: error: exit code 1
      2.200  first failed: error: exit code 1
      2.200  second is ready with 1 item
      2.200  second[0]#1 admitted to n1
      2.200  second[0]#1 launching
      2.300  second[0]#1 running
      3.300  second[0]#1 ended as succeeded
      3.300  second[0]#1 succeeded
      3.300  second succeeded
      3.300  third is ready with 1 item
      3.300  third[0]#1 admitted to n1
      3.300  third[0]#1 launching
      3.400  third[0]#1 running
      4.400  third[0]#1 ended as succeeded
      4.400  third[0]#1 succeeded
      4.400  third succeeded
      4.400  succeeded

  workflow 1 succeeded
    a succeeded
    b succeeded
    first failed
    second succeeded
    third succeeded
