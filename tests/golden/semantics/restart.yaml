# The controller restarts while items are running, launching, in backoff, ready and stopping. It checks on running
# attempts and re-sends unconfirmed launch requests. No work is lost or run twice.
document:
  fail_fast: false
  tasks:
    running: {run: work, gang: 2}
    launching: {run: work}
    backoff: {run: work, retry: {max: 1, backoff: 3s, jitter: 0}}
    stopping: {run: work, timeout: 1s}
    ready: {run: work}
scenario:
  nodes: {slots: 5}
  replicas:
    running: {run: 8s}
    launching: {start: 4s}
    backoff#1: {exit: 1}
    stopping: {run: 1h, stop: 5s}
  then:
    - 2s: restart
    - 2s: restart
    - 7s: restart

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  running is ready with 1 item
      0.000  launching is ready with 1 item
      0.000  backoff is ready with 1 item
      0.000  stopping is ready with 1 item
      0.000  ready is ready with 1 item
      0.000  stopping[0]#1 admitted to n1
      0.000  running[0]#1 admitted to n1
      0.000  launching[0]#1 admitted to n1
      0.000  backoff[0]#1 admitted to n1
      0.000  stopping[0]#1 launching
      0.000  running[0]#1 launching
      0.000  launching[0]#1 launching
      0.000  backoff[0]#1 launching
      0.100  stopping[0]#1 running
      0.100  running[0]#1 rank 0 started
      0.100  running[0]#1 running
      0.100  backoff[0]#1 running
      1.100  backoff[0]#1 ended as failed: error: exit code 1
      1.100  backoff[0]#1 will be retried
      1.100  ready[0]#1 admitted to n1
      1.100  ready[0]#1 launching
      1.100  stopping[0]#1 stopping: timeout: ran longer than 1s
      1.200  ready[0]#1 running
      2.000  > restart
      2.000  > restart
      2.000  launching[0]#1 running
      2.200  ready[0]#1 ended as succeeded
      2.200  ready[0]#1 succeeded
      2.200  ready succeeded
      4.100  backoff[0]#1 ready again
      4.100  backoff[0]#2 admitted to n1
      4.100  backoff[0]#2 launching
      4.200  backoff[0]#2 running
      5.000  launching[0]#1 ended as succeeded
      5.000  launching[0]#1 succeeded
      5.000  launching succeeded
      5.200  backoff[0]#2 ended as succeeded
      5.200  backoff[0]#2 succeeded
      5.200  backoff succeeded
      6.100  stopping[0]#1 ended as failed: timeout: ran longer than 1s
      6.100  stopping[0]#1 failed: timeout: ran longer than 1s
      6.100  stopping failed: timeout: ran longer than 1s
      7.000  > restart
      8.100  running[0]#1 rank 0 ended with code 0
      8.100  running[0]#1 rank 1 ended with code 0
      8.100  running[0]#1 ended as succeeded
      8.100  running[0]#1 succeeded
      8.100  running succeeded
      8.100  failed: stopping[0]#1 timeout: ran longer than 1s

  workflow 1 failed, stopping[0]#1 timeout: ran longer than 1s
    running succeeded
    launching succeeded
    backoff succeeded
    stopping failed
    ready succeeded
