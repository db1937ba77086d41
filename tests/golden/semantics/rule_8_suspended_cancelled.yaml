# Rules 6 and 8. Cancellation overrides a suspension, so the finally tasks run.
document:
  tasks:
    a: {run: "true"}
    b: {run: "true", needs: [a]}
  finally:
    notify: {run: notify}
scenario:
  then:
    - 500ms: suspend
    - 5s: cancel

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.100  a[0]#1 running
      0.500  > suspend
      0.500  suspended by ann
      1.100  a[0]#1 ended as succeeded
      1.100  a[0]#1 succeeded
      1.100  a succeeded
      1.100  b is ready with 1 item
      5.000  > cancel
      5.000  will end as cancelled: cancelled by ann
      5.000  b[0] cancelled: cancelled by ann
      5.000  b cancelled: cancelled by ann
      5.000  main tasks cancelled, starting any `finally` tasks
      5.000  notify is ready with 1 item
      5.000  notify[0]#1 admitted to n1
      5.000  notify[0]#1 launching
      5.100  notify[0]#1 running
      6.100  notify[0]#1 ended as succeeded
      6.100  notify[0]#1 succeeded
      6.100  notify succeeded
      6.100  cancelled: cancelled by ann

  workflow 1 cancelled, cancelled by ann
    a succeeded
    b cancelled
    notify succeeded
