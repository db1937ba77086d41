# Rule 10. On a cache hit, an item succeeds immediately with the cached outputs, even without free capacity or a
# `max_parallel` slot. A changed parameter reruns `train` (workflow 3), and a new item also runs (workflow 4). `plot`
# has no `cache`, so it always runs. `--no-cache` runs every task (workflow 5), and later workflows reuse those results
# (workflow 6).
document:
  params: {lr: 1, shards: 2}
  defaults: {cache: true}
  tasks:
    prepare: {run: "prepare ${{ item }}", foreach: "${{ range(params.shards) }}", max_parallel: 1, outputs: {rows: int}}
    train: {run: "train ${{ params.lr }} ${{ sum(tasks.prepare.outputs.rows) }}", outputs: {loss: float}}
    plot: {run: "plot ${{ tasks.train.outputs.loss }}", cache: false}
  finally:
    notify: {run: notify}
scenario:
  replicas:
    prepare: {outputs: {rows: 5}}
    train: {run: 5s, outputs: {loss: 0.5}}
  then:
    - 20s: submit
    - 30s: submit lr=2
    - 40s: submit shards=3
    - 60s: submit cache=no
    - 80s: submit

expected:
      0.000  1 accepted as demo.1
      0.000  1 started
      0.000  1 prepare is ready with 2 items
      0.000  1 prepare[0]#1 admitted to n1
      0.000  1 prepare[0]#1 launching with FFD_EXPR_0=0
      0.100  1 prepare[0]#1 running
      1.100  1 prepare[0]#1 ended as succeeded
      1.100  1 prepare[0]#1 succeeded
      1.100  1 prepare[1]#1 admitted to n1
      1.100  1 prepare[1]#1 launching with FFD_EXPR_0=1
      1.200  1 prepare[1]#1 running
      2.200  1 prepare[1]#1 ended as succeeded
      2.200  1 prepare[1]#1 succeeded
      2.200  1 prepare succeeded
      2.200  1 train is ready with 1 item
      2.200  1 train[0]#1 admitted to n1
      2.200  1 train[0]#1 launching with FFD_EXPR_0=1, FFD_EXPR_1=10
      2.300  1 train[0]#1 running
      7.300  1 train[0]#1 ended as succeeded
      7.300  1 train[0]#1 succeeded
      7.300  1 train succeeded
      7.300  1 plot is ready with 1 item
      7.300  1 plot[0]#1 admitted to n1
      7.300  1 plot[0]#1 launching with FFD_EXPR_0=0.5
      7.400  1 plot[0]#1 running
      8.400  1 plot[0]#1 ended as succeeded
      8.400  1 plot[0]#1 succeeded
      8.400  1 plot succeeded
      8.400  1 main tasks succeeded, starting any `finally` tasks
      8.400  1 notify is ready with 1 item
      8.400  1 notify[0]#1 admitted to n1
      8.400  1 notify[0]#1 launching
      8.500  1 notify[0]#1 running
      9.500  1 notify[0]#1 ended as succeeded
      9.500  1 notify[0]#1 succeeded
      9.500  1 notify succeeded
      9.500  1 succeeded
     20.000  > submit
     20.000  2 accepted as demo.2
     20.000  2 started
     20.000  2 prepare is ready with 2 items
     20.000  2 prepare[0] succeeded with the cached result of demo.1/prepare[0]
     20.000  2 prepare[1] succeeded with the cached result of demo.1/prepare[1]
     20.000  2 prepare succeeded
     20.000  2 train is ready with 1 item
     20.000  2 train[0] succeeded with the cached result of demo.1/train
     20.000  2 train succeeded
     20.000  2 plot is ready with 1 item
     20.000  2 plot[0]#1 admitted to n1
     20.000  2 plot[0]#1 launching with FFD_EXPR_0=0.5
     20.100  2 plot[0]#1 running
     21.100  2 plot[0]#1 ended as succeeded
     21.100  2 plot[0]#1 succeeded
     21.100  2 plot succeeded
     21.100  2 main tasks succeeded, starting any `finally` tasks
     21.100  2 notify is ready with 1 item
     21.100  2 notify[0]#1 admitted to n1
     21.100  2 notify[0]#1 launching
     21.200  2 notify[0]#1 running
     22.200  2 notify[0]#1 ended as succeeded
     22.200  2 notify[0]#1 succeeded
     22.200  2 notify succeeded
     22.200  2 succeeded
     30.000  > submit lr=2
     30.000  3 accepted as demo.3
     30.000  3 started
     30.000  3 prepare is ready with 2 items
     30.000  3 prepare[0] succeeded with the cached result of demo.1/prepare[0]
     30.000  3 prepare[1] succeeded with the cached result of demo.1/prepare[1]
     30.000  3 prepare succeeded
     30.000  3 train is ready with 1 item
     30.000  3 train[0]#1 admitted to n1
     30.000  3 train[0]#1 launching with FFD_EXPR_0=2, FFD_EXPR_1=10
     30.100  3 train[0]#1 running
     35.100  3 train[0]#1 ended as succeeded
     35.100  3 train[0]#1 succeeded
     35.100  3 train succeeded
     35.100  3 plot is ready with 1 item
     35.100  3 plot[0]#1 admitted to n1
     35.100  3 plot[0]#1 launching with FFD_EXPR_0=0.5
     35.200  3 plot[0]#1 running
     36.200  3 plot[0]#1 ended as succeeded
     36.200  3 plot[0]#1 succeeded
     36.200  3 plot succeeded
     36.200  3 main tasks succeeded, starting any `finally` tasks
     36.200  3 notify is ready with 1 item
     36.200  3 notify[0]#1 admitted to n1
     36.200  3 notify[0]#1 launching
     36.300  3 notify[0]#1 running
     37.300  3 notify[0]#1 ended as succeeded
     37.300  3 notify[0]#1 succeeded
     37.300  3 notify succeeded
     37.300  3 succeeded
     40.000  > submit shards=3
     40.000  4 accepted as demo.4
     40.000  4 started
     40.000  4 prepare is ready with 3 items
     40.000  4 prepare[0] succeeded with the cached result of demo.1/prepare[0]
     40.000  4 prepare[1] succeeded with the cached result of demo.1/prepare[1]
     40.000  4 prepare[2]#1 admitted to n1
     40.000  4 prepare[2]#1 launching with FFD_EXPR_0=2
     40.100  4 prepare[2]#1 running
     41.100  4 prepare[2]#1 ended as succeeded
     41.100  4 prepare[2]#1 succeeded
     41.100  4 prepare succeeded
     41.100  4 train is ready with 1 item
     41.100  4 train[0]#1 admitted to n1
     41.100  4 train[0]#1 launching with FFD_EXPR_0=1, FFD_EXPR_1=15
     41.200  4 train[0]#1 running
     46.200  4 train[0]#1 ended as succeeded
     46.200  4 train[0]#1 succeeded
     46.200  4 train succeeded
     46.200  4 plot is ready with 1 item
     46.200  4 plot[0]#1 admitted to n1
     46.200  4 plot[0]#1 launching with FFD_EXPR_0=0.5
     46.300  4 plot[0]#1 running
     47.300  4 plot[0]#1 ended as succeeded
     47.300  4 plot[0]#1 succeeded
     47.300  4 plot succeeded
     47.300  4 main tasks succeeded, starting any `finally` tasks
     47.300  4 notify is ready with 1 item
     47.300  4 notify[0]#1 admitted to n1
     47.300  4 notify[0]#1 launching
     47.400  4 notify[0]#1 running
     48.400  4 notify[0]#1 ended as succeeded
     48.400  4 notify[0]#1 succeeded
     48.400  4 notify succeeded
     48.400  4 succeeded
     60.000  > submit cache=no
     60.000  5 accepted as demo.5
     60.000  5 started
     60.000  5 prepare is ready with 2 items
     60.000  5 prepare[0]#1 admitted to n1
     60.000  5 prepare[0]#1 launching with FFD_EXPR_0=0
     60.100  5 prepare[0]#1 running
     61.100  5 prepare[0]#1 ended as succeeded
     61.100  5 prepare[0]#1 succeeded
     61.100  5 prepare[1]#1 admitted to n1
     61.100  5 prepare[1]#1 launching with FFD_EXPR_0=1
     61.200  5 prepare[1]#1 running
     62.200  5 prepare[1]#1 ended as succeeded
     62.200  5 prepare[1]#1 succeeded
     62.200  5 prepare succeeded
     62.200  5 train is ready with 1 item
     62.200  5 train[0]#1 admitted to n1
     62.200  5 train[0]#1 launching with FFD_EXPR_0=1, FFD_EXPR_1=10
     62.300  5 train[0]#1 running
     67.300  5 train[0]#1 ended as succeeded
     67.300  5 train[0]#1 succeeded
     67.300  5 train succeeded
     67.300  5 plot is ready with 1 item
     67.300  5 plot[0]#1 admitted to n1
     67.300  5 plot[0]#1 launching with FFD_EXPR_0=0.5
     67.400  5 plot[0]#1 running
     68.400  5 plot[0]#1 ended as succeeded
     68.400  5 plot[0]#1 succeeded
     68.400  5 plot succeeded
     68.400  5 main tasks succeeded, starting any `finally` tasks
     68.400  5 notify is ready with 1 item
     68.400  5 notify[0]#1 admitted to n1
     68.400  5 notify[0]#1 launching
     68.500  5 notify[0]#1 running
     69.500  5 notify[0]#1 ended as succeeded
     69.500  5 notify[0]#1 succeeded
     69.500  5 notify succeeded
     69.500  5 succeeded
     80.000  > submit
     80.000  6 accepted as demo.6
     80.000  6 started
     80.000  6 prepare is ready with 2 items
     80.000  6 prepare[0] succeeded with the cached result of demo.5/prepare[0]
     80.000  6 prepare[1] succeeded with the cached result of demo.5/prepare[1]
     80.000  6 prepare succeeded
     80.000  6 train is ready with 1 item
     80.000  6 train[0] succeeded with the cached result of demo.5/train
     80.000  6 train succeeded
     80.000  6 plot is ready with 1 item
     80.000  6 plot[0]#1 admitted to n1
     80.000  6 plot[0]#1 launching with FFD_EXPR_0=0.5
     80.100  6 plot[0]#1 running
     81.100  6 plot[0]#1 ended as succeeded
     81.100  6 plot[0]#1 succeeded
     81.100  6 plot succeeded
     81.100  6 main tasks succeeded, starting any `finally` tasks
     81.100  6 notify is ready with 1 item
     81.100  6 notify[0]#1 admitted to n1
     81.100  6 notify[0]#1 launching
     81.200  6 notify[0]#1 running
     82.200  6 notify[0]#1 ended as succeeded
     82.200  6 notify[0]#1 succeeded
     82.200  6 notify succeeded
     82.200  6 succeeded

  workflow 1 succeeded
    prepare succeeded
    train succeeded
    plot succeeded
    notify succeeded
  workflow 2 succeeded
    prepare succeeded
    train succeeded
    plot succeeded
    notify succeeded
  workflow 3 succeeded
    prepare succeeded
    train succeeded
    plot succeeded
    notify succeeded
  workflow 4 succeeded
    prepare succeeded
    train succeeded
    plot succeeded
    notify succeeded
  workflow 5 succeeded
    prepare succeeded
    train succeeded
    plot succeeded
    notify succeeded
  workflow 6 succeeded
    prepare succeeded
    train succeeded
    plot succeeded
    notify succeeded
