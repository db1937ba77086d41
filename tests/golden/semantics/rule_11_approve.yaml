# Rule 11. `publish` waits for approval once `eval` has finished and its `when` is true. While it waits, it uses no
# resources and its `timeout.queue` is paused. One approval covers all of its items. After it fails, a retry needs a new
# approval but keeps the successful items. Skipped tasks and empty fan-outs need no approval.
document:
  defaults: {timeout: {queue: 5s}}
  tasks:
    eval: {run: eval}
    publish: {run: "publish ${{ item }}", needs: [eval], foreach: [1, 2], approve: [user:ann, group:leads]}
    skipped: {run: a, when: 1 > 2, approve: [user:ann]}
    nothing: {run: a, foreach: [], approve: [user:ann]}
scenario:
  replicas: {"publish[1]#1": {exit: 1}}
  then:
    - 500ms: approve publish
    - 10s: approve publish by bob
    - 11s: approve eval by bob
    - 12s: approve publish by bob in ops leads
    - 12500ms: reject publish
    - 20s: retry
    - 30s: restart
    - 40s: approve publish

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  eval is ready with 1 item
      0.000  skipped skipped: expression: the `when` condition is false: 1 > 2
      0.000  nothing is ready with 0 items
      0.000  nothing succeeded
      0.000  eval[0]#1 admitted to n1
      0.000  eval[0]#1 launching
      0.100  eval[0]#1 running
      0.500  > approve publish: conflict, demo.1/publish is not ready for approval yet
      1.100  eval[0]#1 ended as succeeded
      1.100  eval[0]#1 succeeded
      1.100  eval succeeded
      1.100  publish is waiting for approval from user:ann or group:leads
     10.000  > approve publish by bob: forbidden, bob is not allowed to approve demo.1/publish
     11.000  > approve eval by bob: conflict, demo.1/eval does not require approval
     12.000  > approve publish by bob in ops leads
     12.000  publish approved by bob
     12.000  publish is ready with 2 items
     12.000  publish[0]#1 admitted to n1
     12.000  publish[1]#1 admitted to n1
     12.000  publish[0]#1 launching with FFD_EXPR_0=1
     12.000  publish[1]#1 launching with FFD_EXPR_0=2
     12.100  publish[0]#1 running
     12.100  publish[1]#1 running
     12.500  > reject publish: conflict, bob has already approved demo.1/publish
     13.100  publish[0]#1 ended as succeeded
     13.100  publish[0]#1 succeeded
     13.100  publish[1]#1 ended as failed: error: exit code 1
     13.100  publish[1]#1 failed: error: exit code 1
     13.100  publish failed: error: exit code 1
     13.100  failed: publish[1]#1 error: exit code 1
     20.000  > retry
     20.000  retried by ann, round 2
     20.000  publish is waiting for approval from user:ann or group:leads
     30.000  > restart
     40.000  > approve publish
     40.000  publish approved by ann
     40.000  publish is ready with 2 items
     40.000  publish[1]#1 ready again
     40.000  publish[1]#2 admitted to n1
     40.000  publish[1]#2 launching with FFD_EXPR_0=2
     40.100  publish[1]#2 running
     41.100  publish[1]#2 ended as succeeded
     41.100  publish[1]#2 succeeded
     41.100  publish succeeded
     41.100  succeeded

  workflow 1 succeeded
    eval succeeded
    publish succeeded
    skipped skipped
    nothing succeeded
