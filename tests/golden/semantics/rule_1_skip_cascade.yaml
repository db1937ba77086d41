# Rule 1. A skip propagates downstream immediately, without waiting for other dependencies. It stops at a `done`
# dependency.
document:
  tasks:
    gate: {run: "true", when: "false"}
    slow: {run: "true"}
    b: {run: "true", needs: [gate, slow]}
    c: {run: "true", needs: [b]}
    d: {run: "true", needs: {c: done}}
    e: {run: "true", needs: {c: failed}}
    f: {run: "true", needs: [d]}
scenario:
  replicas:
    slow: {run: 4s}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  gate skipped: expression: the `when` condition is false: false
      0.000  slow is ready with 1 item
      0.000  b skipped: need: gate skipped, but the required outcome is success
      0.000  c skipped: need: b skipped, but the required outcome is success
      0.000  d is ready with 1 item
      0.000  e skipped: need: c skipped, but the required outcome is failed
      0.000  slow[0]#1 admitted to n1
      0.000  d[0]#1 admitted to n1
      0.000  slow[0]#1 launching
      0.000  d[0]#1 launching
      0.100  slow[0]#1 running
      0.100  d[0]#1 running
      1.100  d[0]#1 ended as succeeded
      1.100  d[0]#1 succeeded
      1.100  d succeeded
      1.100  f is ready with 1 item
      1.100  f[0]#1 admitted to n1
      1.100  f[0]#1 launching
      1.200  f[0]#1 running
      2.200  f[0]#1 ended as succeeded
      2.200  f[0]#1 succeeded
      2.200  f succeeded
      4.100  slow[0]#1 ended as succeeded
      4.100  slow[0]#1 succeeded
      4.100  slow succeeded
      4.100  succeeded

  workflow 1 succeeded
    gate skipped
    slow succeeded
    b skipped
    c skipped
    d succeeded
    e skipped
    f succeeded
