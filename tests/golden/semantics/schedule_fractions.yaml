# Two requests for half a GPU share one GPU, and a third request waits.
document:
  tasks:
    t: {run: work, foreach: [1, 2, 3], resources: {gpus: 0.5}}
scenario:
  nodes: {gpu_count: 1, gpu_type: H100}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  t is ready with 3 items
      0.000  t[0]#1 admitted to n1
      0.000  t[1]#1 admitted to n1
      0.000  t[0]#1 launching
      0.000  t[1]#1 launching
      0.100  t[0]#1 running
      0.100  t[1]#1 running
      1.100  t[0]#1 ended as succeeded
      1.100  t[0]#1 succeeded
      1.100  t[2]#1 admitted to n1
      1.100  t[2]#1 launching
      1.100  t[1]#1 ended as succeeded
      1.100  t[1]#1 succeeded
      1.200  t[2]#1 running
      2.200  t[2]#1 ended as succeeded
      2.200  t[2]#1 succeeded
      2.200  t succeeded
      2.200  succeeded

  workflow 1 succeeded
    t succeeded
