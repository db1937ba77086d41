# The state does not change on duplicate reports, or on reports for another attempt or a nonexistent rank.
document:
  tasks:
    a: {run: work, retry: {max: 1, backoff: 1s, jitter: 0}}
    g: {run: work, gang: 3}
scenario:
  replicas:
    a#1: {exit: 1}
    a#2: {run: 5s}
    g: {run: 6s}
    g:2: {start: 4s, run: 2s}
  then:
    - 3s: exited a#1 rank 0 code 0
    - 3s: exited a#2 rank 7 code 1
    - 3s: exited a#9 rank 0 code 1
    - 3s: exited g[4]#1 rank 0 code 1
    - 3s: started g#1 rank 5
    - 3s: started g#1 rank 0
    - 3s: started g#1 rank 0

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  g is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  g[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.000  g[0]#1 launching
      0.100  a[0]#1 running
      0.100  g[0]#1 rank 0 started
      0.100  g[0]#1 rank 1 started
      1.100  a[0]#1 ended as failed: error: exit code 1
      1.100  a[0]#1 will be retried
      2.100  a[0]#1 ready again
      2.100  a[0]#2 admitted to n1
      2.100  a[0]#2 launching
      2.200  a[0]#2 running
      3.000  > exited a#1 rank 0 code 0: Settled 1/a[0]#1
      3.000  > exited a#2 rank 7 code 1
      3.000  > exited a#9 rank 0 code 1: Settled 1/a[0]#9
      3.000  > exited g[4]#1 rank 0 code 1: Settled 1/g[4]#1
      3.000  > started g#1 rank 5
      3.000  > started g#1 rank 0
      3.000  > started g#1 rank 0
      4.000  g[0]#1 running
      6.000  g[0]#1 rank 2 ended with code 0
      6.100  g[0]#1 rank 0 ended with code 0
      6.100  g[0]#1 rank 1 ended with code 0
      6.100  g[0]#1 ended as succeeded
      6.100  g[0]#1 succeeded
      6.100  g succeeded
      7.200  a[0]#2 ended as succeeded
      7.200  a[0]#2 succeeded
      7.200  a succeeded
      7.200  succeeded

  workflow 1 succeeded
    a succeeded
    g succeeded
