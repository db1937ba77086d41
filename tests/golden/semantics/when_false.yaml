# `when` is evaluated once, after the dependencies are resolved. If it is false, the task is skipped and the reason is
# recorded.
document:
  params: {publish: false}
  tasks:
    eval: {run: work, outputs: {acc: float}}
    publish: {run: work, needs: [eval], when: "params.publish && tasks.eval.outputs.acc > 0.5"}
    after: {run: work, needs: {publish: done}}
scenario:
  replicas:
    eval: {outputs: {acc: "0.9"}}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  eval is ready with 1 item
      0.000  eval[0]#1 admitted to n1
      0.000  eval[0]#1 launching
      0.100  eval[0]#1 running
      1.100  eval[0]#1 ended as succeeded
      1.100  eval[0]#1 succeeded
      1.100  eval succeeded
      1.100  publish skipped: expression: the `when` condition is false: params.publish && tasks.eval.outputs.acc > 0.5
      1.100  after is ready with 1 item
      1.100  after[0]#1 admitted to n1
      1.100  after[0]#1 launching
      1.200  after[0]#1 running
      2.200  after[0]#1 ended as succeeded
      2.200  after[0]#1 succeeded
      2.200  after succeeded
      2.200  succeeded

  workflow 1 succeeded
    eval succeeded
    publish skipped
    after succeeded
