# Rule 7. In a retry with an updated workflow file, unchanged tasks keep their results: here `data` and the successful
# item of `shard`. The update fixes `train`, adds `extra`, removes `old`, and changes the default of a parameter that
# `eval` reads. The retry needs confirmation because it discards the results of `eval` and `old`.
document:
  fail_fast: false
  params: {lr: 1, seed: 7}
  tasks:
    data: {run: "true", outputs: {rows: int}}
    shard: {run: "true", foreach: [a, b]}
    train: {run: "bad", needs: [data]}
    eval: {run: "true", env: {SEED: "${{ params.seed }}"}}
    old: {run: "true"}
scenario:
  replicas:
    data: {outputs: {rows: "5"}}
    shard[1]#1: {exit: 1}
    train#1: {exit: 1}
  updated:
    params: {lr: 1, seed: 8}
    tasks:
      data: {run: "true", outputs: {rows: int}, retry: 3}
      shard: {run: "true", foreach: [a, b]}
      train: {run: "good", needs: [data], env: {ROWS: "${{ tasks.data.outputs.rows }}", LR: "${{ params.lr }}"}}
      eval: {run: "true", env: {SEED: "${{ params.seed }}"}}
      extra: {run: "true", needs: [train]}
  then:
    - 10s: retry with
    - 11s: retry with yes
    - 13s: restart
    - 30s: retry with

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  data is ready with 1 item
      0.000  shard is ready with 2 items
      0.000  eval is ready with 1 item
      0.000  old is ready with 1 item
      0.000  data[0]#1 admitted to n1
      0.000  shard[0]#1 admitted to n1
      0.000  shard[1]#1 admitted to n1
      0.000  eval[0]#1 admitted to n1
      0.000  old[0]#1 admitted to n1
      0.000  data[0]#1 launching
      0.000  shard[0]#1 launching
      0.000  shard[1]#1 launching
      0.000  eval[0]#1 launching with SEED=7
      0.000  old[0]#1 launching
      0.100  data[0]#1 running
      0.100  shard[0]#1 running
      0.100  shard[1]#1 running
      0.100  eval[0]#1 running
      0.100  old[0]#1 running
      1.100  data[0]#1 ended as succeeded
      1.100  data[0]#1 succeeded
      1.100  data succeeded
      1.100  train is ready with 1 item
      1.100  train[0]#1 admitted to n1
      1.100  train[0]#1 launching
      1.100  shard[0]#1 ended as succeeded
      1.100  shard[0]#1 succeeded
      1.100  shard[1]#1 ended as failed: error: exit code 1
      1.100  shard[1]#1 failed: error: exit code 1
      1.100  shard failed: error: exit code 1
      1.100  eval[0]#1 ended as succeeded
      1.100  eval[0]#1 succeeded
      1.100  eval succeeded
      1.100  old[0]#1 ended as succeeded
      1.100  old[0]#1 succeeded
      1.100  old succeeded
      1.200  train[0]#1 running
      2.200  train[0]#1 ended as failed: error: exit code 1
      2.200  train[0]#1 failed: error: exit code 1
      2.200  train failed: error: exit code 1
      2.200  failed: shard[1]#1 error: exit code 1
     10.000  > retry with: conflict, demo.1: the retry would discard the results of eval, old
     11.000  > retry with yes
     11.000  retried by ann with an updated workflow file, round 2
     11.000  train is ready with 1 item
     11.000  eval is ready with 1 item
     11.000  shard[1]#2 admitted to n1
     11.000  eval[0]#2 admitted to n1
     11.000  train[0]#2 admitted to n1
     11.000  shard[1]#2 launching
     11.000  eval[0]#2 launching with SEED=8
     11.000  train[0]#2 launching with ROWS=5, LR=1
     11.100  shard[1]#2 running
     11.100  eval[0]#2 running
     11.100  train[0]#2 running
     12.100  shard[1]#2 ended as succeeded
     12.100  shard[1]#2 succeeded
     12.100  shard succeeded
     12.100  eval[0]#2 ended as succeeded
     12.100  eval[0]#2 succeeded
     12.100  eval succeeded
     12.100  train[0]#2 ended as succeeded
     12.100  train[0]#2 succeeded
     12.100  train succeeded
     12.100  extra is ready with 1 item
     12.100  extra[0]#1 admitted to n1
     12.100  extra[0]#1 launching
     12.200  extra[0]#1 running
     13.000  > restart
     13.200  extra[0]#1 ended as succeeded
     13.200  extra[0]#1 succeeded
     13.200  extra succeeded
     13.200  succeeded
     30.000  > retry with: conflict, demo.1 succeeded: there is nothing to retry

  workflow 1 succeeded
    data succeeded
    shard succeeded
    train succeeded
    eval succeeded
    extra succeeded
