# Rule 5. With `success: leader`, the gang succeeds when rank 0 exits with code 0. The other replicas are stopped.
document:
  tasks:
    serve: {run: serve, gang: {replicas: 3, success: leader}}
    after: {run: "true", needs: [serve]}
scenario:
  replicas:
    serve:1: {run: 1h}
    serve:2: {run: 500ms}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  serve is ready with 1 item
      0.000  serve[0]#1 admitted to n1
      0.000  serve[0]#1 launching
      0.100  serve[0]#1 rank 0 started
      0.100  serve[0]#1 rank 1 started
      0.100  serve[0]#1 running
      0.600  serve[0]#1 rank 2 ended with code 0
      1.100  serve[0]#1 rank 0 ended with code 0
      1.100  serve[0]#1 stopping: leader-done: rank 0 succeeded
      1.300  serve[0]#1 rank 1 ended with code 143
      1.300  serve[0]#1 ended as succeeded
      1.300  serve[0]#1 succeeded
      1.300  serve succeeded
      1.300  after is ready with 1 item
      1.300  after[0]#1 admitted to n1
      1.300  after[0]#1 launching
      1.400  after[0]#1 running
      2.400  after[0]#1 ended as succeeded
      2.400  after[0]#1 succeeded
      2.400  after succeeded
      2.400  succeeded

  workflow 1 succeeded
    serve succeeded
    after succeeded
