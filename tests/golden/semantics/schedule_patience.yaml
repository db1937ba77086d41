# A gang does not preempt others if it is expected to start within `patience_ms` anyway.
document:
  tasks:
    t: {run: work, resources: {gpus: 4}, timeout: {run: 20s}}
scenario:
  nodes: {gpu_count: 4, gpu_type: H100}
  policy: {patience_ms: 30s}
  replicas: {t: {run: 10s}}
  then:
    - 1s: submit priority=900

expected:
      0.000  1 accepted as demo.1
      0.000  1 started
      0.000  1 t is ready with 1 item
      0.000  1 t[0]#1 admitted to n1
      0.000  1 t[0]#1 launching
      0.100  1 t[0]#1 running
      1.000  > submit priority=900
      1.000  2 accepted as demo.2
      1.000  2 started
      1.000  2 t is ready with 1 item
     10.100  1 t[0]#1 ended as succeeded
     10.100  1 t[0]#1 succeeded
     10.100  1 t succeeded
     10.100  1 succeeded
     10.100  2 t[0]#1 admitted to n1
     10.100  2 t[0]#1 launching
     10.200  2 t[0]#1 running
     20.200  2 t[0]#1 ended as succeeded
     20.200  2 t[0]#1 succeeded
     20.200  2 t succeeded
     20.200  2 succeeded

  workflow 1 succeeded
    t succeeded
  workflow 2 succeeded
    t succeeded
