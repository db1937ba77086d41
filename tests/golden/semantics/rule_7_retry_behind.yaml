# Rule 7. Only the failed item of `shard` runs again. `merge` and `publish` succeeded with two of the three parts, so
# they start over. `aside` keeps its result. A second retry behaves the same way.
document:
  fail_fast: false
  tasks:
    shard: {run: "true", foreach: [a, b, c]}
    merge: {run: "true", needs: {shard: done}, outputs: {rows: int}}
    publish: {run: publish, env: {ROWS: "${{ tasks.merge.outputs.rows }}"}}
    aside: {run: "true"}
scenario:
  replicas:
    shard[1]#1: {exit: 1}
    shard[1]#2: {exit: 1}
    merge#1: {outputs: {rows: "2"}}
    merge#2: {outputs: {rows: "2"}}
    merge#3: {outputs: {rows: "3"}}
  then:
    - 10s: retry
    - 20s: retry

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  shard is ready with 3 items
      0.000  aside is ready with 1 item
      0.000  shard[0]#1 admitted to n1
      0.000  shard[1]#1 admitted to n1
      0.000  shard[2]#1 admitted to n1
      0.000  aside[0]#1 admitted to n1
      0.000  shard[0]#1 launching
      0.000  shard[1]#1 launching
      0.000  shard[2]#1 launching
      0.000  aside[0]#1 launching
      0.100  shard[0]#1 running
      0.100  shard[1]#1 running
      0.100  shard[2]#1 running
      0.100  aside[0]#1 running
      1.100  shard[0]#1 ended as succeeded
      1.100  shard[0]#1 succeeded
      1.100  shard[1]#1 ended as failed: error: exit code 1
      1.100  shard[1]#1 failed: error: exit code 1
      1.100  shard[2]#1 ended as succeeded
      1.100  shard[2]#1 succeeded
      1.100  shard failed: error: exit code 1
      1.100  merge is ready with 1 item
      1.100  merge[0]#1 admitted to n1
      1.100  merge[0]#1 launching
      1.100  aside[0]#1 ended as succeeded
      1.100  aside[0]#1 succeeded
      1.100  aside succeeded
      1.200  merge[0]#1 running
      2.200  merge[0]#1 ended as succeeded
      2.200  merge[0]#1 succeeded
      2.200  merge succeeded
      2.200  publish is ready with 1 item
      2.200  publish[0]#1 admitted to n1
      2.200  publish[0]#1 launching with ROWS=2
      2.300  publish[0]#1 running
      3.300  publish[0]#1 ended as succeeded
      3.300  publish[0]#1 succeeded
      3.300  publish succeeded
      3.300  failed: shard[1]#1 error: exit code 1
     10.000  > retry
     10.000  retried by ann, round 2
     10.000  shard[1]#2 admitted to n1
     10.000  shard[1]#2 launching
     10.100  shard[1]#2 running
     11.100  shard[1]#2 ended as failed: error: exit code 1
     11.100  shard[1]#2 failed: error: exit code 1
     11.100  shard failed: error: exit code 1
     11.100  merge is ready with 1 item
     11.100  merge[0]#2 admitted to n1
     11.100  merge[0]#2 launching
     11.200  merge[0]#2 running
     12.200  merge[0]#2 ended as succeeded
     12.200  merge[0]#2 succeeded
     12.200  merge succeeded
     12.200  publish is ready with 1 item
     12.200  publish[0]#2 admitted to n1
     12.200  publish[0]#2 launching with ROWS=2
     12.300  publish[0]#2 running
     13.300  publish[0]#2 ended as succeeded
     13.300  publish[0]#2 succeeded
     13.300  publish succeeded
     13.300  failed: shard[1]#2 error: exit code 1
     20.000  > retry
     20.000  retried by ann, round 3
     20.000  shard[1]#3 admitted to n1
     20.000  shard[1]#3 launching
     20.100  shard[1]#3 running
     21.100  shard[1]#3 ended as succeeded
     21.100  shard[1]#3 succeeded
     21.100  shard succeeded
     21.100  merge is ready with 1 item
     21.100  merge[0]#3 admitted to n1
     21.100  merge[0]#3 launching
     21.200  merge[0]#3 running
     22.200  merge[0]#3 ended as succeeded
     22.200  merge[0]#3 succeeded
     22.200  merge succeeded
     22.200  publish is ready with 1 item
     22.200  publish[0]#3 admitted to n1
     22.200  publish[0]#3 launching with ROWS=3
     22.300  publish[0]#3 running
     23.300  publish[0]#3 ended as succeeded
     23.300  publish[0]#3 succeeded
     23.300  publish succeeded
     23.300  succeeded

  workflow 1 succeeded
    shard succeeded
    merge succeeded
    publish succeeded
    aside succeeded
