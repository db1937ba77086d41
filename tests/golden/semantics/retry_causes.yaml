# Only the listed causes are retried. A cause is a name or an exit code (137 means signal 9). `other` fails without a
# retry.
document:
  fail_fast: false
  tasks:
    code: {run: "false", retry: {max: 1, backoff: 1s, jitter: 0, causes: [3]}}
    killed: {run: "false", retry: {max: 1, backoff: 1s, jitter: 0, causes: [137]}}
    memory: {run: "false", retry: {max: 1, backoff: 1s, jitter: 0, causes: [oom]}}
    other: {run: "false", retry: {max: 5, causes: [3, oom]}}
scenario:
  replicas:
    code#1: {exit: 3}
    killed#1: {signal: 9}
    memory#1: {kind: oom, exit: 137}
    other: {exit: 4}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  code is ready with 1 item
      0.000  killed is ready with 1 item
      0.000  memory is ready with 1 item
      0.000  other is ready with 1 item
      0.000  code[0]#1 admitted to n1
      0.000  killed[0]#1 admitted to n1
      0.000  memory[0]#1 admitted to n1
      0.000  other[0]#1 admitted to n1
      0.000  code[0]#1 launching
      0.000  killed[0]#1 launching
      0.000  memory[0]#1 launching
      0.000  other[0]#1 launching
      0.100  code[0]#1 running
      0.100  killed[0]#1 running
      0.100  memory[0]#1 running
      0.100  other[0]#1 running
      1.100  code[0]#1 ended as failed: error: exit code 3
      1.100  code[0]#1 will be retried
      1.100  killed[0]#1 ended as failed: error: killed by SIGKILL
      1.100  killed[0]#1 will be retried
      1.100  memory[0]#1 ended as failed: oom: exit code 137
      1.100  memory[0]#1 will be retried
      1.100  other[0]#1 ended as failed: error: exit code 4
      1.100  other[0]#1 failed: error: exit code 4
      1.100  other failed: error: exit code 4
      2.100  code[0]#1 ready again
      2.100  code[0]#2 admitted to n1
      2.100  code[0]#2 launching
      2.100  killed[0]#1 ready again
      2.100  killed[0]#2 admitted to n1
      2.100  killed[0]#2 launching
      2.100  memory[0]#1 ready again
      2.100  memory[0]#2 admitted to n1
      2.100  memory[0]#2 launching
      2.200  code[0]#2 running
      2.200  killed[0]#2 running
      2.200  memory[0]#2 running
      3.200  code[0]#2 ended as succeeded
      3.200  code[0]#2 succeeded
      3.200  code succeeded
      3.200  killed[0]#2 ended as succeeded
      3.200  killed[0]#2 succeeded
      3.200  killed succeeded
      3.200  memory[0]#2 ended as succeeded
      3.200  memory[0]#2 succeeded
      3.200  memory succeeded
      3.200  failed: other[0]#1 error: exit code 4

  workflow 1 failed, other[0]#1 error: exit code 4
    code succeeded
    killed succeeded
    memory succeeded
    other failed
