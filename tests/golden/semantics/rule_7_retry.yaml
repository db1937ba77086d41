# Rule 7. A retry keeps the successful results (`a`, and items 0 and 2 of `shard`) and reruns the rest as new attempts
# in the same workflow. `behind` and `notify` start over. The second round succeeds.
document:
  tasks:
    a: {run: "true"}
    shard: {run: "true", needs: [a], foreach: [x, y, z]}
    behind: {run: "true", needs: [shard]}
  finally:
    notify: {run: notify, env: {STATE: "${{ run.state }}", ROUND: "${{ run.attempt }}"}}
scenario:
  replicas:
    shard[1]#1: {exit: 1, run: 2s}
  then:
    - 1s: retry
    - 10s: retry
    - 20s: retry

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.100  a[0]#1 running
      1.000  > retry: conflict, demo.1 has no failed items, and the run is still running
      1.100  a[0]#1 ended as succeeded
      1.100  a[0]#1 succeeded
      1.100  a succeeded
      1.100  shard is ready with 3 items
      1.100  shard[0]#1 admitted to n1
      1.100  shard[1]#1 admitted to n1
      1.100  shard[2]#1 admitted to n1
      1.100  shard[0]#1 launching
      1.100  shard[1]#1 launching
      1.100  shard[2]#1 launching
      1.200  shard[0]#1 running
      1.200  shard[1]#1 running
      1.200  shard[2]#1 running
      2.200  shard[0]#1 ended as succeeded
      2.200  shard[0]#1 succeeded
      2.200  shard[2]#1 ended as succeeded
      2.200  shard[2]#1 succeeded
      3.200  shard[1]#1 ended as failed: error: exit code 1
      3.200  shard[1]#1 failed: error: exit code 1
      3.200  shard failed: error: exit code 1
      3.200  behind skipped: need: shard failed, but the required outcome is success
      3.200  main tasks failed, starting any `finally` tasks
      3.200  notify is ready with 1 item
      3.200  notify[0]#1 admitted to n1
      3.200  notify[0]#1 launching with STATE=failed, ROUND=1
      3.300  notify[0]#1 running
      4.300  notify[0]#1 ended as succeeded
      4.300  notify[0]#1 succeeded
      4.300  notify succeeded
      4.300  failed: shard[1]#1 error: exit code 1
     10.000  > retry
     10.000  retried by ann, round 2
     10.000  shard[1]#2 admitted to n1
     10.000  shard[1]#2 launching
     10.100  shard[1]#2 running
     11.100  shard[1]#2 ended as succeeded
     11.100  shard[1]#2 succeeded
     11.100  shard succeeded
     11.100  behind is ready with 1 item
     11.100  behind[0]#1 admitted to n1
     11.100  behind[0]#1 launching
     11.200  behind[0]#1 running
     12.200  behind[0]#1 ended as succeeded
     12.200  behind[0]#1 succeeded
     12.200  behind succeeded
     12.200  main tasks succeeded, starting any `finally` tasks
     12.200  notify is ready with 1 item
     12.200  notify[0]#2 admitted to n1
     12.200  notify[0]#2 launching with STATE=succeeded, ROUND=2
     12.300  notify[0]#2 running
     13.300  notify[0]#2 ended as succeeded
     13.300  notify[0]#2 succeeded
     13.300  notify succeeded
     13.300  succeeded
     20.000  > retry: conflict, demo.1 succeeded: there is nothing to retry

  workflow 1 succeeded
    a succeeded
    shard succeeded
    behind succeeded
    notify succeeded
