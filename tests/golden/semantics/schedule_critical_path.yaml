# The ready task with the longest remaining path starts first. Here `b` has more downstream work.
document:
  tasks:
    a: {run: work, resources: {gpus: 1}, timeout: {run: 2s}}
    b: {run: work, resources: {gpus: 1}, timeout: {run: 2s}}
    after_a: {run: work, needs: [a], resources: {gpus: 1}, timeout: {run: 2s}}
    after_b: {run: work, needs: [b], resources: {gpus: 1}, timeout: {run: 9s}}
scenario:
  nodes: {gpu_count: 1, gpu_type: H100}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  b is ready with 1 item
      0.000  b[0]#1 admitted to n1
      0.000  b[0]#1 launching
      0.100  b[0]#1 running
      1.100  b[0]#1 ended as succeeded
      1.100  b[0]#1 succeeded
      1.100  b succeeded
      1.100  after_b is ready with 1 item
      1.100  after_b[0]#1 admitted to n1
      1.100  after_b[0]#1 launching
      1.200  after_b[0]#1 running
      2.200  after_b[0]#1 ended as succeeded
      2.200  after_b[0]#1 succeeded
      2.200  after_b succeeded
      2.200  a[0]#1 admitted to n1
      2.200  a[0]#1 launching
      2.300  a[0]#1 running
      3.300  a[0]#1 ended as succeeded
      3.300  a[0]#1 succeeded
      3.300  a succeeded
      3.300  after_a is ready with 1 item
      3.300  after_a[0]#1 admitted to n1
      3.300  after_a[0]#1 launching
      3.400  after_a[0]#1 running
      4.400  after_a[0]#1 ended as succeeded
      4.400  after_a[0]#1 succeeded
      4.400  after_a succeeded
      4.400  succeeded

  workflow 1 succeeded
    a succeeded
    b succeeded
    after_a succeeded
    after_b succeeded
