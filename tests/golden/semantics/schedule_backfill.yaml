# A gang that does not fit gets a reservation. Other tasks may backfill if they end before the reservation starts, but
# must not delay it.
document:
  tasks:
    long: {run: work, resources: {gpus: 3}, timeout: {run: 10s}}
    whole: {run: work, resources: {gpus: 4}, timeout: {run: 5s}}
    brief: {run: work, resources: {gpus: 1}, timeout: {run: 5s}}
    lasting: {run: work, resources: {gpus: 1}, timeout: {run: 15s}}
scenario:
  first: submit only=long
  nodes: {gpu_count: 4, gpu_type: H100}
  policy: {preempt: "off"}
  replicas: {long: {run: 9s}, whole: {run: 4s}, brief: {run: 4s}, lasting: {run: 14s}}
  then:
    - 1s: submit only=whole
    - 2s: submit only=lasting
    - 3s: submit only=brief

expected:
      0.000  1 accepted as demo.1
      0.000  1 started
      0.000  1 long is ready with 1 item
      0.000  1 long[0]#1 admitted to n1
      0.000  1 long[0]#1 launching
      0.100  1 long[0]#1 running
      1.000  > submit only=whole
      1.000  2 accepted as demo.2
      1.000  2 started
      1.000  2 whole is ready with 1 item
      2.000  > submit only=lasting
      2.000  3 accepted as demo.3
      2.000  3 started
      2.000  3 lasting is ready with 1 item
      3.000  > submit only=brief
      3.000  4 accepted as demo.4
      3.000  4 started
      3.000  4 brief is ready with 1 item
      3.000  4 brief[0]#1 admitted to n1
      3.000  4 brief[0]#1 launching
      3.100  4 brief[0]#1 running
      7.100  4 brief[0]#1 ended as succeeded
      7.100  4 brief[0]#1 succeeded
      7.100  4 brief succeeded
      7.100  4 succeeded
      9.100  1 long[0]#1 ended as succeeded
      9.100  1 long[0]#1 succeeded
      9.100  1 long succeeded
      9.100  1 succeeded
      9.100  2 whole[0]#1 admitted to n1
      9.100  2 whole[0]#1 launching
      9.200  2 whole[0]#1 running
     13.200  2 whole[0]#1 ended as succeeded
     13.200  2 whole[0]#1 succeeded
     13.200  2 whole succeeded
     13.200  2 succeeded
     13.200  3 lasting[0]#1 admitted to n1
     13.200  3 lasting[0]#1 launching
     13.300  3 lasting[0]#1 running
     27.300  3 lasting[0]#1 ended as succeeded
     27.300  3 lasting[0]#1 succeeded
     27.300  3 lasting succeeded
     27.300  3 succeeded

  workflow 1 succeeded
    long succeeded
  workflow 2 succeeded
    whole succeeded
  workflow 3 succeeded
    lasting succeeded
  workflow 4 succeeded
    brief succeeded
