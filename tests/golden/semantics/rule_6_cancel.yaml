# Rule 6. Cancellation stops running tasks, and pending tasks and retries never start. Finally tasks still run.
document:
  tasks:
    runs: {run: "true"}
    fails: {run: "false", retry: {max: 5, backoff: 5s, jitter: 0}}
    waits: {run: "true", needs: [runs]}
  finally:
    notify: {run: "notify ${{ run.state }}", env: {S: "${{ run.state }}"}}
scenario:
  replicas:
    runs: {run: 1h}
    fails: {exit: 1}
  then:
    - 2s: cancel
    - 2s: cancel

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  runs is ready with 1 item
      0.000  fails is ready with 1 item
      0.000  runs[0]#1 admitted to n1
      0.000  fails[0]#1 admitted to n1
      0.000  runs[0]#1 launching
      0.000  fails[0]#1 launching
      0.100  runs[0]#1 running
      0.100  fails[0]#1 running
      1.100  fails[0]#1 ended as failed: error: exit code 1
      1.100  fails[0]#1 will be retried
      2.000  > cancel
      2.000  will end as cancelled: cancelled by ann
      2.000  runs[0]#1 stopping: cancelled by ann
      2.000  fails[0]#1 cancelled: cancelled by ann
      2.000  waits cancelled: cancelled by ann
      2.000  fails cancelled: cancelled by ann
      2.000  > cancel
      2.200  runs[0]#1 ended as cancelled: cancelled by ann
      2.200  runs[0]#1 cancelled: cancelled by ann
      2.200  runs cancelled: cancelled by ann
      2.200  main tasks cancelled, starting any `finally` tasks
      2.200  notify is ready with 1 item
      2.200  notify[0]#1 admitted to n1
      2.200  notify[0]#1 launching with S=cancelled, FFD_EXPR_0=cancelled
      2.300  notify[0]#1 running
      3.300  notify[0]#1 ended as succeeded
      3.300  notify[0]#1 succeeded
      3.300  notify succeeded
      3.300  cancelled: cancelled by ann

  workflow 1 cancelled, cancelled by ann
    runs cancelled
    fails cancelled
    waits cancelled
    notify succeeded
