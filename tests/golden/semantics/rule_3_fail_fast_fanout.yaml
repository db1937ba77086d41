# Rule 3. A failed item stops the other items of its task. Both the task and the workflow report that item as the cause.
document:
  fail_fast: true
  tasks:
    shard: {run: "true", foreach: [a, b, c, d], max_parallel: 3}
scenario:
  replicas:
    shard[1]: {signal: 9, run: 1s, kind: oom, message: "killed by the kernel: out of memory"}
    shard: {run: 10s}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  shard is ready with 4 items
      0.000  shard[0]#1 admitted to n1
      0.000  shard[1]#1 admitted to n1
      0.000  shard[2]#1 admitted to n1
      0.000  shard[0]#1 launching
      0.000  shard[1]#1 launching
      0.000  shard[2]#1 launching
      0.100  shard[0]#1 running
      0.100  shard[1]#1 running
      0.100  shard[2]#1 running
      1.100  shard[1]#1 ended as failed: oom: killed by the kernel: out of memory
      1.100  shard[1]#1 failed: oom: killed by the kernel: out of memory
      1.100  will end as failed: shard[1]#1 oom: killed by the kernel: out of memory
      1.100  shard[0]#1 stopping: fail-fast: shard failed: killed by the kernel: out of memory
      1.100  shard[2]#1 stopping: fail-fast: shard failed: killed by the kernel: out of memory
      1.100  shard[3] cancelled: fail-fast: shard failed: killed by the kernel: out of memory
      1.300  shard[0]#1 ended as cancelled: fail-fast: shard failed: killed by the kernel: out of memory
      1.300  shard[0]#1 cancelled: fail-fast: shard failed: killed by the kernel: out of memory
      1.300  shard[2]#1 ended as cancelled: fail-fast: shard failed: killed by the kernel: out of memory
      1.300  shard[2]#1 cancelled: fail-fast: shard failed: killed by the kernel: out of memory
      1.300  shard failed: oom: killed by the kernel: out of memory
      1.300  failed: shard[1]#1 oom: killed by the kernel: out of memory

  workflow 1 failed, shard[1]#1 oom: killed by the kernel: out of memory
    shard failed
