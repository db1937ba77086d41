# Rule 12. Only the successful attempt registers an artifact. Here that is attempt 2, because attempt 1 wrote the file
# and then failed. Downstream tasks can read the location, size and checksum, which are lists for a fan-out. A missing
# artifact fails its task, and the task can be retried.
document:
  tasks:
    train: {run: train, retry: {max: 1, backoff: 1s, jitter: 0}, artifacts: {model: {path: "out/${{ run.id }}.bin"}}}
    shards: {run: shard, foreach: [a, b], artifacts: {part: {path: "${{ item }}.bin"}}}
    eval:
      command: [eval, "${{ tasks.train.artifacts.model.uri }}"]
      env: {SIZE: "${{ tasks.train.artifacts.model.size }}", PARTS: "${{ tasks.shards.artifacts.part.uri }}"}
    plain: {run: plain, artifacts: {log: {path: log}}, allow_failure: true}
scenario:
  replicas:
    train#1: {exit: 1}
    train#2: {outputs: {model: {uri: /work/out/1.bin, size: 52, sha256: "00"}}}
    shards[0]: {outputs: {part: {uri: /work/a.bin, size: 1}}}
    shards[1]: {outputs: {part: {uri: /work/b.bin, size: 1}}}
    plain: {exit: 1, kind: error, message: "artifact log: there is no file or directory /work/log"}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  train is ready with 1 item
      0.000  shards is ready with 2 items
      0.000  plain is ready with 1 item
      0.000  train[0]#1 admitted to n1
      0.000  shards[0]#1 admitted to n1
      0.000  shards[1]#1 admitted to n1
      0.000  plain[0]#1 admitted to n1
      0.000  train[0]#1 launching
      0.000  shards[0]#1 launching
      0.000  shards[1]#1 launching
      0.000  plain[0]#1 launching
      0.100  train[0]#1 running
      0.100  shards[0]#1 running
      0.100  shards[1]#1 running
      0.100  plain[0]#1 running
      1.100  train[0]#1 ended as failed: error: exit code 1
      1.100  train[0]#1 will be retried
      1.100  shards[0]#1 ended as succeeded
      1.100  shards[0]#1 succeeded
      1.100  shards[1]#1 ended as succeeded
      1.100  shards[1]#1 succeeded
      1.100  shards succeeded
      1.100  plain[0]#1 ended as failed: error: artifact log: there is no file or directory /work/log
      1.100  plain[0]#1 failed: error: artifact log: there is no file or directory /work/log
      1.100  plain failed: error: artifact log: there is no file or directory /work/log
      2.100  train[0]#1 ready again
      2.100  train[0]#2 admitted to n1
      2.100  train[0]#2 launching
      2.200  train[0]#2 running
      3.200  train[0]#2 ended as succeeded
      3.200  train[0]#2 succeeded
      3.200  train succeeded
      3.200  eval is ready with 1 item
      3.200  eval[0]#1 admitted to n1
      3.200  eval[0]#1 launching with SIZE=52, PARTS=["/work/a.bin","/work/b.bin"], argv=eval /work/out/1.bin
      3.300  eval[0]#1 running
      4.300  eval[0]#1 ended as succeeded
      4.300  eval[0]#1 succeeded
      4.300  eval succeeded
      4.300  succeeded

  workflow 1 succeeded
    train succeeded
    shards succeeded
    eval succeeded
    plain failed
