# Rule 8. A suspended workflow starts no new attempts (`b` and the retry of `fails`) until it is resumed. Running tasks
# (`a`) continue.
document:
  tasks:
    a: {run: "true"}
    b: {run: "true", needs: [a]}
    fails: {run: "false", retry: {max: 1, backoff: 1s, jitter: 0}}
scenario:
  replicas:
    fails#1: {exit: 1}
  then:
    - 500ms: suspend
    - 500ms: suspend
    - 10s: resume
    - 10s: resume

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  fails is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  fails[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.000  fails[0]#1 launching
      0.100  a[0]#1 running
      0.100  fails[0]#1 running
      0.500  > suspend
      0.500  suspended by ann
      0.500  > suspend
      1.100  a[0]#1 ended as succeeded
      1.100  a[0]#1 succeeded
      1.100  a succeeded
      1.100  b is ready with 1 item
      1.100  fails[0]#1 ended as failed: error: exit code 1
      1.100  fails[0]#1 will be retried
      2.100  fails[0]#1 ready again
     10.000  > resume
     10.000  resumed by ann
     10.000  b[0]#1 admitted to n1
     10.000  fails[0]#2 admitted to n1
     10.000  b[0]#1 launching
     10.000  fails[0]#2 launching
     10.000  > resume
     10.100  b[0]#1 running
     10.100  fails[0]#2 running
     11.100  b[0]#1 ended as succeeded
     11.100  b[0]#1 succeeded
     11.100  b succeeded
     11.100  fails[0]#2 ended as succeeded
     11.100  fails[0]#2 succeeded
     11.100  fails succeeded
     11.100  succeeded

  workflow 1 succeeded
    a succeeded
    b succeeded
    fails succeeded
