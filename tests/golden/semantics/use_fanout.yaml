# A fan-out over a sub-workflow creates an independent copy for each item. The outputs are lists in item order.
document:
  tasks:
    sweep:
      matrix: {lr: [1, 2]}
      use:
        params: {lr: 0}
        tasks:
          fit: {command: [fit, "${{ params.lr }}"], outputs: {loss: int}}
          test: {needs: [fit], run: test}
      with: {lr: "${{ matrix.lr }}"}
    best: {command: [best, "${{ min(tasks.sweep.outputs.loss) }}"]}
scenario:
  replicas:
    sweep_0__fit#1: {run: 5s, outputs: {loss: 7}}
    sweep_1__fit#1: {outputs: {loss: 4}}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  sweep_0__fit is ready with 1 item
      0.000  sweep_1__fit is ready with 1 item
      0.000  sweep_0__fit[0]#1 admitted to n1
      0.000  sweep_1__fit[0]#1 admitted to n1
      0.000  sweep_0__fit[0]#1 launching with argv=fit 1
      0.000  sweep_1__fit[0]#1 launching with argv=fit 2
      0.100  sweep_0__fit[0]#1 running
      0.100  sweep_1__fit[0]#1 running
      1.100  sweep_1__fit[0]#1 ended as succeeded
      1.100  sweep_1__fit[0]#1 succeeded
      1.100  sweep_1__fit succeeded
      1.100  sweep_1__test is ready with 1 item
      1.100  sweep_1__test[0]#1 admitted to n1
      1.100  sweep_1__test[0]#1 launching
      1.200  sweep_1__test[0]#1 running
      2.200  sweep_1__test[0]#1 ended as succeeded
      2.200  sweep_1__test[0]#1 succeeded
      2.200  sweep_1__test succeeded
      5.100  sweep_0__fit[0]#1 ended as succeeded
      5.100  sweep_0__fit[0]#1 succeeded
      5.100  sweep_0__fit succeeded
      5.100  sweep_0__test is ready with 1 item
      5.100  sweep_0__test[0]#1 admitted to n1
      5.100  sweep_0__test[0]#1 launching
      5.200  sweep_0__test[0]#1 running
      6.200  sweep_0__test[0]#1 ended as succeeded
      6.200  sweep_0__test[0]#1 succeeded
      6.200  sweep_0__test succeeded
      6.200  sweep is ready with 0 items
      6.200  sweep succeeded
      6.200  best is ready with 1 item
      6.200  best[0]#1 admitted to n1
      6.200  best[0]#1 launching with argv=best 4
      6.300  best[0]#1 running
      7.300  best[0]#1 ended as succeeded
      7.300  best[0]#1 succeeded
      7.300  best succeeded
      7.300  succeeded

  workflow 1 succeeded
    sweep_0__fit succeeded
    sweep_0__test succeeded
    sweep_1__fit succeeded
    sweep_1__test succeeded
    sweep succeeded
    best succeeded
