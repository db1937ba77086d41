# A sub-workflow's tasks join the parent's graph and start when the task with `use` is ready. That task runs no command
# itself. Its downstream tasks wait for the whole sub-workflow, including an optional step that is skipped.
document:
  params: {lr: 3}
  tasks:
    prepare: {run: prepare, outputs: {path: string}}
    train:
      use:
        params: {lr: 1, data: {type: string, required: true}}
        tasks:
          load: {command: [load, "${{ params.data }}"]}
          fit: {needs: [load], command: [fit, "${{ params.lr }}"], outputs: {loss: float}}
          check: {needs: [fit], when: params.lr > 5, run: check}
      with: {lr: "${{ params.lr }}", data: "${{ tasks.prepare.outputs.path }}"}
    report: {command: [report, "${{ tasks.train.outputs.loss }}"]}
scenario:
  replicas:
    prepare#1: {outputs: {path: /data}}
    train__fit#1: {outputs: {loss: 0.5}}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  prepare is ready with 1 item
      0.000  prepare[0]#1 admitted to n1
      0.000  prepare[0]#1 launching
      0.100  prepare[0]#1 running
      1.100  prepare[0]#1 ended as succeeded
      1.100  prepare[0]#1 succeeded
      1.100  prepare succeeded
      1.100  train__load is ready with 1 item
      1.100  train__load[0]#1 admitted to n1
      1.100  train__load[0]#1 launching with argv=load /data
      1.200  train__load[0]#1 running
      2.200  train__load[0]#1 ended as succeeded
      2.200  train__load[0]#1 succeeded
      2.200  train__load succeeded
      2.200  train__fit is ready with 1 item
      2.200  train__fit[0]#1 admitted to n1
      2.200  train__fit[0]#1 launching with argv=fit 3
      2.300  train__fit[0]#1 running
      3.300  train__fit[0]#1 ended as succeeded
      3.300  train__fit[0]#1 succeeded
      3.300  train__fit succeeded
      3.300  train__check skipped: expression: the `when` condition is false: params.train__lr > 5
      3.300  train is ready with 0 items
      3.300  train succeeded
      3.300  report is ready with 1 item
      3.300  report[0]#1 admitted to n1
      3.300  report[0]#1 launching with argv=report 0.5
      3.400  report[0]#1 running
      4.400  report[0]#1 ended as succeeded
      4.400  report[0]#1 succeeded
      4.400  report succeeded
      4.400  succeeded

  workflow 1 succeeded
    prepare succeeded
    train__load succeeded
    train__fit succeeded
    train__check skipped
    train succeeded
    report succeeded
