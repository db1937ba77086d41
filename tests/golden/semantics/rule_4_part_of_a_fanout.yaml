# Rule 4. A partially failed fan-out has no outputs. A task that reads them gets an error that includes the number of
# items.
document:
  fail_fast: false
  tasks:
    shard: {foreach: [1, 2, 3], run: work, outputs: {n: int}}
    merge: {needs: {shard: done}, run: "echo ${{ tasks.shard.outputs.n }}"}
scenario:
  replicas:
    shard: {outputs: {n: "7"}}
    shard[1]: {exit: 1}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  shard is ready with 3 items
      0.000  shard[0]#1 admitted to n1
      0.000  shard[1]#1 admitted to n1
      0.000  shard[2]#1 admitted to n1
      0.000  shard[0]#1 launching
      0.000  shard[1]#1 launching
      0.000  shard[2]#1 launching
      0.100  shard[0]#1 running
      0.100  shard[1]#1 running
      0.100  shard[2]#1 running
      1.100  shard[0]#1 ended as succeeded
      1.100  shard[0]#1 succeeded
      1.100  shard[1]#1 ended as failed: error: exit code 1
      1.100  shard[1]#1 failed: error: exit code 1
      1.100  shard[2]#1 ended as succeeded
      1.100  shard[2]#1 succeeded
      1.100  shard failed: error: exit code 1
      1.100  merge is ready with 1 item
      1.100  merge[0]#1 admitted to n1
      1.100  merge[0]#1 ended as failed: input: `tasks.shard.outputs.n` has no value: shard failed (2 of its 3 items succeeded), and only successful tasks have outputs; to read only the items that have their outputs, use tasks.shard.succeeded.outputs.n
      1.100  merge[0]#1 failed: input: `tasks.shard.outputs.n` has no value: shard failed (2 of its 3 items succeeded), and only successful tasks have outputs; to read only the items that have their outputs, use tasks.shard.succeeded.outputs.n
      1.100  merge failed: input: `tasks.shard.outputs.n` has no value: shard failed (2 of its 3 items succeeded), and only successful tasks have outputs; to read only the items that have their outputs, use tasks.shard.succeeded.outputs.n
      1.100  failed: shard[1]#1 error: exit code 1

  workflow 1 failed, shard[1]#1 error: exit code 1
    shard failed
    merge failed
