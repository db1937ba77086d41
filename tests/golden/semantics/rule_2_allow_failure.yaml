# Rule 2. An allowed failure does not fail the workflow or stop other tasks, and it satisfies a plain dependency. All
# items of `shard` run, and `run.state` is succeeded.
document:
  tasks:
    download: {run: "false", allow_failure: true}
    train: {run: "true", needs: [download]}
    on_bad: {run: "true", needs: {download: failed}}
    shard: {run: "true", foreach: [1, 2, 3], max_parallel: 1, allow_failure: true}
    merge: {run: "true", needs: [shard], env: {SHARD: "${{ tasks.shard.state }}"}}
  finally:
    tell: {run: mail, env: {STATE: "${{ run.state }}"}}
scenario:
  replicas:
    download: {exit: 1}
    shard[1]: {exit: 2}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  download is ready with 1 item
      0.000  shard is ready with 3 items
      0.000  download[0]#1 admitted to n1
      0.000  shard[0]#1 admitted to n1
      0.000  download[0]#1 launching
      0.000  shard[0]#1 launching
      0.100  download[0]#1 running
      0.100  shard[0]#1 running
      1.100  download[0]#1 ended as failed: error: exit code 1
      1.100  download[0]#1 failed: error: exit code 1
      1.100  download failed: error: exit code 1
      1.100  train is ready with 1 item
      1.100  on_bad is ready with 1 item
      1.100  train[0]#1 admitted to n1
      1.100  on_bad[0]#1 admitted to n1
      1.100  train[0]#1 launching
      1.100  on_bad[0]#1 launching
      1.100  shard[0]#1 ended as succeeded
      1.100  shard[0]#1 succeeded
      1.100  shard[1]#1 admitted to n1
      1.100  shard[1]#1 launching
      1.200  train[0]#1 running
      1.200  on_bad[0]#1 running
      1.200  shard[1]#1 running
      2.200  train[0]#1 ended as succeeded
      2.200  train[0]#1 succeeded
      2.200  train succeeded
      2.200  on_bad[0]#1 ended as succeeded
      2.200  on_bad[0]#1 succeeded
      2.200  on_bad succeeded
      2.200  shard[1]#1 ended as failed: error: exit code 2
      2.200  shard[1]#1 failed: error: exit code 2
      2.200  shard[2]#1 admitted to n1
      2.200  shard[2]#1 launching
      2.300  shard[2]#1 running
      3.300  shard[2]#1 ended as succeeded
      3.300  shard[2]#1 succeeded
      3.300  shard failed: error: exit code 2
      3.300  merge is ready with 1 item
      3.300  merge[0]#1 admitted to n1
      3.300  merge[0]#1 launching with SHARD=failed
      3.400  merge[0]#1 running
      4.400  merge[0]#1 ended as succeeded
      4.400  merge[0]#1 succeeded
      4.400  merge succeeded
      4.400  main tasks succeeded, starting any `finally` tasks
      4.400  tell is ready with 1 item
      4.400  tell[0]#1 admitted to n1
      4.400  tell[0]#1 launching with STATE=succeeded
      4.500  tell[0]#1 running
      5.500  tell[0]#1 ended as succeeded
      5.500  tell[0]#1 succeeded
      5.500  tell succeeded
      5.500  succeeded

  workflow 1 succeeded
    download failed
    train succeeded
    on_bad succeeded
    shard failed
    merge succeeded
    tell succeeded
