# A cordoned node accepts no new work, but its running tasks continue. Cordoning is idempotent. The node stays cordoned
# across restarts until a user uncordons it.
document:
  tasks:
    a: {run: work}
    b: {needs: [a], run: work}
scenario:
  nodes: {count: 1, slots: 1}
  then:
    - 500ms: cordon n1 why=disk
    - 600ms: cordon n1 why=disk
    - 700ms: cordon n7
    - 2s: restart
    - 3s: uncordon n1
    - 4s: uncordon n1

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.100  a[0]#1 running
      0.500  > cordon n1 why=disk
      0.500  n1 cordoned by ann: disk
      0.600  > cordon n1 why=disk
      0.700  > cordon n7: not_found, node 'n7' not found
      1.100  a[0]#1 ended as succeeded
      1.100  a[0]#1 succeeded
      1.100  a succeeded
      1.100  b is ready with 1 item
      2.000  > restart
      3.000  > uncordon n1
      3.000  n1 uncordoned by ann
      3.000  b[0]#1 admitted to n1
      3.000  b[0]#1 launching
      3.100  b[0]#1 running
      4.000  > uncordon n1
      4.100  b[0]#1 ended as succeeded
      4.100  b[0]#1 succeeded
      4.100  b succeeded
      4.100  succeeded

  workflow 1 succeeded
    a succeeded
    b succeeded
