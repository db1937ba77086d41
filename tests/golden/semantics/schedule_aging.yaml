# A pending item gains one priority point for each later admission in its project, so priority 510 eventually goes ahead
# of priority 512.
document:
  tasks:
    t: {run: work, resources: {gpus: 1}}
scenario:
  nodes: {gpu_count: 1, gpu_type: H100}
  policy: {preempt: "off", aging_admissions_count: 1}
  then:
    - 100ms: submit priority=510
    - 200ms: submit priority=512
    - 1200ms: submit priority=512
    - 2300ms: submit priority=512
    - 3400ms: submit priority=512

expected:
      0.000  1 accepted as demo.1
      0.000  1 started
      0.000  1 t is ready with 1 item
      0.000  1 t[0]#1 admitted to n1
      0.000  1 t[0]#1 launching
      0.100  1 t[0]#1 running
      0.100  > submit priority=510
      0.100  2 accepted as demo.2
      0.100  2 started
      0.100  2 t is ready with 1 item
      0.200  > submit priority=512
      0.200  3 accepted as demo.3
      0.200  3 started
      0.200  3 t is ready with 1 item
      1.100  1 t[0]#1 ended as succeeded
      1.100  1 t[0]#1 succeeded
      1.100  1 t succeeded
      1.100  1 succeeded
      1.100  3 t[0]#1 admitted to n1
      1.100  3 t[0]#1 launching
      1.200  > submit priority=512
      1.200  4 accepted as demo.4
      1.200  4 started
      1.200  4 t is ready with 1 item
      1.200  3 t[0]#1 running
      2.200  3 t[0]#1 ended as succeeded
      2.200  3 t[0]#1 succeeded
      2.200  3 t succeeded
      2.200  3 succeeded
      2.200  4 t[0]#1 admitted to n1
      2.200  4 t[0]#1 launching
      2.300  > submit priority=512
      2.300  5 accepted as demo.5
      2.300  5 started
      2.300  5 t is ready with 1 item
      2.300  4 t[0]#1 running
      3.300  4 t[0]#1 ended as succeeded
      3.300  4 t[0]#1 succeeded
      3.300  4 t succeeded
      3.300  4 succeeded
      3.300  5 t[0]#1 admitted to n1
      3.300  5 t[0]#1 launching
      3.400  > submit priority=512
      3.400  6 accepted as demo.6
      3.400  6 started
      3.400  6 t is ready with 1 item
      3.400  5 t[0]#1 running
      4.400  5 t[0]#1 ended as succeeded
      4.400  5 t[0]#1 succeeded
      4.400  5 t succeeded
      4.400  5 succeeded
      4.400  2 t[0]#1 admitted to n1
      4.400  2 t[0]#1 launching
      4.500  2 t[0]#1 running
      5.500  2 t[0]#1 ended as succeeded
      5.500  2 t[0]#1 succeeded
      5.500  2 t succeeded
      5.500  2 succeeded
      5.500  6 t[0]#1 admitted to n1
      5.500  6 t[0]#1 launching
      5.600  6 t[0]#1 running
      6.600  6 t[0]#1 ended as succeeded
      6.600  6 t[0]#1 succeeded
      6.600  6 t succeeded
      6.600  6 succeeded

  workflow 1 succeeded
    t succeeded
  workflow 2 succeeded
    t succeeded
  workflow 3 succeeded
    t succeeded
  workflow 4 succeeded
    t succeeded
  workflow 5 succeeded
    t succeeded
  workflow 6 succeeded
    t succeeded
