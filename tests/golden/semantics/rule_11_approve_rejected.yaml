# Rule 11. A rejection fails the task: it stops the other tasks, and tasks with a `failed` dependency on it
# run. Rejecting is idempotent. A task that is waiting for approval is cancelled with its workflow.
document:
  tasks:
    publish: {run: publish, approve: [group:leads]}
    other: {run: a, approve: [group:leads]}
    undo: {run: undo, needs: {publish: failed}}
  finally:
    notify: {run: notify}
scenario:
  then:
    - 1s: suspend
    - 2s: reject publish by bob in leads
    - 3s: reject publish by bob in leads
    - 4s: approve publish by bob in leads
    - 5s: approve other by bob in leads
    - 6s: resume
    - 20s: retry
    - 21s: cancel

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  publish is waiting for approval from group:leads
      0.000  other is waiting for approval from group:leads
      1.000  > suspend
      1.000  suspended by ann
      2.000  > reject publish by bob in leads
      2.000  publish failed: rejected by bob
      2.000  will end as failed: publish rejected by bob
      2.000  undo is ready with 1 item
      2.000  other cancelled: fail-fast: publish failed: rejected by bob
      3.000  > reject publish by bob in leads
      4.000  > approve publish by bob in leads: conflict, demo.1/publish was rejected by bob
      5.000  > approve other by bob in leads: conflict, demo.1/other was cancelled, so there is nothing to approve
      6.000  > resume
      6.000  resumed by ann
      6.000  undo[0]#1 admitted to n1
      6.000  undo[0]#1 launching
      6.100  undo[0]#1 running
      7.100  undo[0]#1 ended as succeeded
      7.100  undo[0]#1 succeeded
      7.100  undo succeeded
      7.100  main tasks failed, starting any `finally` tasks
      7.100  notify is ready with 1 item
      7.100  notify[0]#1 admitted to n1
      7.100  notify[0]#1 launching
      7.200  notify[0]#1 running
      8.200  notify[0]#1 ended as succeeded
      8.200  notify[0]#1 succeeded
      8.200  notify succeeded
      8.200  failed: publish rejected by bob
     20.000  > retry
     20.000  retried by ann, round 2
     20.000  publish is waiting for approval from group:leads
     20.000  other is waiting for approval from group:leads
     21.000  > cancel
     21.000  will end as cancelled: cancelled by ann
     21.000  publish cancelled: cancelled by ann
     21.000  other cancelled: cancelled by ann
     21.000  undo cancelled: cancelled by ann
     21.000  main tasks cancelled, starting any `finally` tasks
     21.000  notify is ready with 1 item
     21.000  notify[0]#2 admitted to n1
     21.000  notify[0]#2 launching
     21.100  notify[0]#2 running
     22.100  notify[0]#2 ended as succeeded
     22.100  notify[0]#2 succeeded
     22.100  notify succeeded
     22.100  cancelled: cancelled by ann

  workflow 1 cancelled, cancelled by ann
    publish cancelled
    other cancelled
    undo cancelled
    notify succeeded
