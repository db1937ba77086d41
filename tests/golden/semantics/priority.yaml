# Pending items start in priority order. A priority change applies to items that are not yet admitted. For running
# items, see schedule_preempt_priority.yaml.
document:
  tasks:
    a: {run: work}
scenario:
  nodes: {slots: 1}
  policy: {preempt: "off"}
  then:
    - 100ms: submit
    - 200ms: submit
    - 300ms: submit
    - 400ms: priority 3 700
    - 400ms: priority 4 1000
    - 500ms: priority 4 500
    - 500ms: priority 2 1001

expected:
      0.000  1 accepted as demo.1
      0.000  1 started
      0.000  1 a is ready with 1 item
      0.000  1 a[0]#1 admitted to n1
      0.000  1 a[0]#1 launching
      0.100  1 a[0]#1 running
      0.100  > submit
      0.100  2 accepted as demo.2
      0.100  2 started
      0.100  2 a is ready with 1 item
      0.200  > submit
      0.200  3 accepted as demo.3
      0.200  3 started
      0.200  3 a is ready with 1 item
      0.300  > submit
      0.300  4 accepted as demo.4
      0.300  4 started
      0.300  4 a is ready with 1 item
      0.400  > priority 3 700
      0.400  3 priority set to 700
      0.400  > priority 4 1000
      0.400  4 priority set to 1000
      0.500  > priority 4 500
      0.500  4 priority set to 500
      0.500  > priority 2 1001: invalid, priority must be from 0 to 1000, got 1001
      1.100  1 a[0]#1 ended as succeeded
      1.100  1 a[0]#1 succeeded
      1.100  1 a succeeded
      1.100  1 succeeded
      1.100  3 a[0]#1 admitted to n1
      1.100  3 a[0]#1 launching
      1.200  3 a[0]#1 running
      2.200  3 a[0]#1 ended as succeeded
      2.200  3 a[0]#1 succeeded
      2.200  3 a succeeded
      2.200  3 succeeded
      2.200  2 a[0]#1 admitted to n1
      2.200  2 a[0]#1 launching
      2.300  2 a[0]#1 running
      3.300  2 a[0]#1 ended as succeeded
      3.300  2 a[0]#1 succeeded
      3.300  2 a succeeded
      3.300  2 succeeded
      3.300  4 a[0]#1 admitted to n1
      3.300  4 a[0]#1 launching
      3.400  4 a[0]#1 running
      4.400  4 a[0]#1 ended as succeeded
      4.400  4 a[0]#1 succeeded
      4.400  4 a succeeded
      4.400  4 succeeded

  workflow 1 succeeded
    a succeeded
  workflow 2 succeeded
    a succeeded
  workflow 3 succeeded
    a succeeded
  workflow 4 succeeded
    a succeeded
