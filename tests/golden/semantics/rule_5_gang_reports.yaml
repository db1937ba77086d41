# Rule 5. Replica reports can arrive out of order: rank 1 exits without ever reporting its start, and rank 2 starts
# late. The gang is running once every replica has reported, and succeeds once every replica has exited with code 0.
document:
  tasks:
    gang: {run: train, gang: 3, timeout: {start: 5s}}
scenario:
  replicas:
    gang:0: {start: 100ms, run: 10s}
    gang:1: {start: null, run: 1s}
    gang:2: {start: 3s, run: 3s}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  gang is ready with 1 item
      0.000  gang[0]#1 admitted to n1
      0.000  gang[0]#1 launching
      0.100  gang[0]#1 rank 0 started
      1.000  gang[0]#1 rank 1 ended with code 0
      3.000  gang[0]#1 running
      6.000  gang[0]#1 rank 2 ended with code 0
     10.100  gang[0]#1 rank 0 ended with code 0
     10.100  gang[0]#1 ended as succeeded
     10.100  gang[0]#1 succeeded
     10.100  gang succeeded
     10.100  succeeded

  workflow 1 succeeded
    gang succeeded
