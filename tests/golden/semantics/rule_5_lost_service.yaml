# Rule 5. A service that has reached `ready.lost_after` fails the attempt with a timeout, which is retried. A restart of
# a service only gives a warning, and is mentioned if another role fails soon afterwards.
document:
  tasks:
    rl:
      retry: {max: 2, jitter: 0}
      roles:
        server: {run: serve, service: true, ports: [http], ready: {port: http, path: /, lost_after: 5s}, restart: 1}
        trainer: {run: train}
scenario:
  replicas:
    rl#1:0: {run: 1h}
    rl#2:0: {run: 1h}
    rl#3:0: {run: 1h}
    rl#1:1: {run: 1h}
    rl#2:1: {run: 3s, exit: 7}
  then: [{6s: "lost rl#1 rank 0"}, {9s: "restarted rl#2 rank 0"}]

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  rl is ready with 1 item
      0.000  rl[0]#1 admitted to n1
      0.000  rl[0]#1 launching
      0.100  rl[0]#1 rank 0 started
      0.100  rl[0]#1 running
      6.000  > lost rl#1 rank 0
      6.000  rl[0]#1 stopping: timeout: replica 0 of gang role server passed no probe for 5s (`ready.lost_after`): no response
      6.200  rl[0]#1 rank 0 ended with code 143
      6.200  rl[0]#1 rank 1 ended with code 143
      6.200  rl[0]#1 ended as failed: timeout: replica 0 of gang role server passed no probe for 5s (`ready.lost_after`): no response
      6.200  rl[0]#1 will be retried
      7.200  rl[0]#1 ready again
      7.200  rl[0]#2 admitted to n1
      7.200  rl[0]#2 launching
      7.300  rl[0]#2 rank 0 started
      7.300  rl[0]#2 running
      9.000  > restarted rl#2 rank 0
      9.000  rl[0]#2 has a warning: replica 0 of gang role server restarted once, at 1970-01-01T00:00:09+00:00: exit code 1
     10.300  rl[0]#2 rank 1 ended with code 7
     10.300  rl[0]#2 stopping: error: gang role trainer: exit code 7 (rank 1)
     10.500  rl[0]#2 rank 0 ended with code 143
     10.500  rl[0]#2 ended as failed: error: gang role trainer: exit code 7; shortly before, replica 0 of gang role server had failed: exit code 1 (rank 1); warning: in attempt 2, replica 0 of gang role server restarted once, at 1970-01-01T00:00:09+00:00: exit code 1
     10.500  rl[0]#2 will be retried
     12.500  rl[0]#2 ready again
     12.500  rl[0]#3 admitted to n1
     12.500  rl[0]#3 launching
     12.600  rl[0]#3 rank 0 started
     12.600  rl[0]#3 running
     13.600  rl[0]#3 rank 1 ended with code 0
     13.600  rl[0]#3 stopping: leader-done: the gang roles that are not services succeeded (rank 1)
     13.800  rl[0]#3 rank 0 ended with code 143
     13.800  rl[0]#3 ended as succeeded; warning: in attempt 2, replica 0 of gang role server restarted once, at 1970-01-01T00:00:09+00:00: exit code 1
     13.800  rl[0]#3 succeeded
     13.800  rl succeeded
     13.800  succeeded

  workflow 1 succeeded
    rl succeeded
