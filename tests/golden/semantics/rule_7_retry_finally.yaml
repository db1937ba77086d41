# Rule 7. If only a finally task failed, a retry reruns just that task and its downstream tasks. `first` therefore sends
# its mail only once.
document:
  tasks:
    a: {run: work}
  finally:
    first: {run: notify}
    second: {run: notify}
    third: {run: notify, needs: {second: done}}
scenario:
  replicas:
    second#1: {exit: 1}
  then:
    - 10s: retry

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.100  a[0]#1 running
      1.100  a[0]#1 ended as succeeded
      1.100  a[0]#1 succeeded
      1.100  a succeeded
      1.100  main tasks succeeded, starting any `finally` tasks
      1.100  first is ready with 1 item
      1.100  second is ready with 1 item
      1.100  second[0]#1 admitted to n1
      1.100  first[0]#1 admitted to n1
      1.100  second[0]#1 launching
      1.100  first[0]#1 launching
      1.200  second[0]#1 running
      1.200  first[0]#1 running
      2.200  second[0]#1 ended as failed: error: exit code 1
      2.200  second[0]#1 failed: error: exit code 1
      2.200  second failed: error: exit code 1
      2.200  third is ready with 1 item
      2.200  third[0]#1 admitted to n1
      2.200  third[0]#1 launching
      2.200  first[0]#1 ended as succeeded
      2.200  first[0]#1 succeeded
      2.200  first succeeded
      2.300  third[0]#1 running
      3.300  third[0]#1 ended as succeeded
      3.300  third[0]#1 succeeded
      3.300  third succeeded
      3.300  failed: second[0]#1 error: exit code 1
     10.000  > retry
     10.000  retried by ann, round 2
     10.000  main tasks succeeded, starting any `finally` tasks
     10.000  second[0]#2 admitted to n1
     10.000  second[0]#2 launching
     10.100  second[0]#2 running
     11.100  second[0]#2 ended as succeeded
     11.100  second[0]#2 succeeded
     11.100  second succeeded
     11.100  third is ready with 1 item
     11.100  third[0]#2 admitted to n1
     11.100  third[0]#2 launching
     11.200  third[0]#2 running
     12.200  third[0]#2 ended as succeeded
     12.200  third[0]#2 succeeded
     12.200  third succeeded
     12.200  succeeded

  workflow 1 succeeded
    a succeeded
    first succeeded
    second succeeded
    third succeeded
