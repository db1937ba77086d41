# Rule 6. Cancellation races with two launches (one never reports, one is starting) and with a completion. `quick` exits
# with code 0 after the cancellation but before it receives the stop request, so it counts as cancelled. `done` ended
# before the cancellation.
document:
  tasks:
    done: {run: "true"}
    quick: {run: "true"}
    starting: {run: "true"}
    silent: {run: "true"}
scenario:
  replicas:
    done: {run: 500ms}
    quick: {start: 0s, run: 1001ms, stop: 5s}
    starting: {start: 10s}
    silent: {start: null, run: 1h}
  then:
    - 1s: cancel

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  done is ready with 1 item
      0.000  quick is ready with 1 item
      0.000  starting is ready with 1 item
      0.000  silent is ready with 1 item
      0.000  done[0]#1 admitted to n1
      0.000  quick[0]#1 admitted to n1
      0.000  starting[0]#1 admitted to n1
      0.000  silent[0]#1 admitted to n1
      0.000  done[0]#1 launching
      0.000  quick[0]#1 launching
      0.000  starting[0]#1 launching
      0.000  silent[0]#1 launching
      0.000  quick[0]#1 running
      0.100  done[0]#1 running
      0.600  done[0]#1 ended as succeeded
      0.600  done[0]#1 succeeded
      0.600  done succeeded
      1.000  > cancel
      1.000  will end as cancelled: cancelled by ann
      1.000  quick[0]#1 stopping: cancelled by ann
      1.000  starting[0]#1 stopping: cancelled by ann
      1.000  silent[0]#1 stopping: cancelled by ann
      1.001  quick[0]#1 ended as cancelled: cancelled by ann
      1.001  quick[0]#1 cancelled: cancelled by ann
      1.001  quick cancelled: cancelled by ann
      1.200  starting[0]#1 ended as cancelled: cancelled by ann
      1.200  starting[0]#1 cancelled: cancelled by ann
      1.200  starting cancelled: cancelled by ann
      1.200  silent[0]#1 ended as cancelled: cancelled by ann
      1.200  silent[0]#1 cancelled: cancelled by ann
      1.200  silent cancelled: cancelled by ann
      1.200  cancelled: cancelled by ann

  workflow 1 cancelled, cancelled by ann
    done succeeded
    quick cancelled
    starting cancelled
    silent cancelled
