# Rule 3. The first failure cancels pending tasks and stops running tasks. The failure cause names the task, item,
# attempt and replica. `ready` is waiting for capacity and never starts. Tasks that already succeeded keep their state.
document:
  fail_fast: true
  tasks:
    quick: {run: "true"}
    gang: {run: "false", gang: 2, retry: {max: 1, backoff: 1s, jitter: 0}}
    long: {run: "true"}
    ready: {run: "true", gang: 4}
    behind: {run: "true", needs: [long]}
scenario:
  nodes: {count: 1, slots: 4}
  replicas:
    quick: {run: 100ms}
    gang#1:1: {exit: 3, run: 1s}
    gang#2:1: {exit: 4, run: 1s, tail: "boom"}
    gang: {run: 30s}
    long: {run: 20s}
    ready: {run: 20s}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  quick is ready with 1 item
      0.000  gang is ready with 1 item
      0.000  long is ready with 1 item
      0.000  ready is ready with 1 item
      0.000  long[0]#1 admitted to n1
      0.000  quick[0]#1 admitted to n1
      0.000  gang[0]#1 admitted to n1
      0.000  long[0]#1 launching
      0.000  quick[0]#1 launching
      0.000  gang[0]#1 launching
      0.100  long[0]#1 running
      0.100  quick[0]#1 running
      0.100  gang[0]#1 rank 0 started
      0.100  gang[0]#1 running
      0.200  quick[0]#1 ended as succeeded
      0.200  quick[0]#1 succeeded
      0.200  quick succeeded
      1.100  gang[0]#1 rank 1 ended with code 3
      1.100  gang[0]#1 stopping: error: exit code 3 (rank 1)
      1.300  gang[0]#1 rank 0 ended with code 143
      1.300  gang[0]#1 ended as failed: error: exit code 3 (rank 1)
      1.300  gang[0]#1 will be retried
      2.300  gang[0]#1 ready again
      2.300  gang[0]#2 admitted to n1
      2.300  gang[0]#2 launching
      2.400  gang[0]#2 rank 0 started
      2.400  gang[0]#2 running
      3.400  gang[0]#2 rank 1 ended with code 4
      3.400  gang[0]#2 stopping: error: exit code 4 (rank 1)
      3.600  gang[0]#2 rank 0 ended with code 143
      3.600  gang[0]#2 ended as failed: error: exit code 4 (rank 1)
      3.600  gang[0]#2 failed: error: exit code 4 (rank 1)
      3.600  will end as failed: gang[0]#2 error: exit code 4 (rank 1)
      3.600  gang failed: error: exit code 4 (rank 1)
      3.600  long[0]#1 stopping: fail-fast: gang failed: exit code 4
      3.600  ready[0] cancelled: fail-fast: gang failed: exit code 4
      3.600  behind cancelled: fail-fast: gang failed: exit code 4
      3.600  ready cancelled: fail-fast: gang failed: exit code 4
      3.800  long[0]#1 ended as cancelled: fail-fast: gang failed: exit code 4
      3.800  long[0]#1 cancelled: fail-fast: gang failed: exit code 4
      3.800  long cancelled: fail-fast: gang failed: exit code 4
      3.800  failed: gang[0]#2 error: exit code 4 (rank 1)

  workflow 1 failed, gang[0]#2 error: exit code 4 (rank 1)
    quick succeeded
    gang failed
    long cancelled
    ready cancelled
    behind cancelled
