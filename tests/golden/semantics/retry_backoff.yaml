# The delay before retry n is min(backoff * factor^(n-1), max_backoff), here 1 s, 3 s and 5 s. An item gets at most 1 +
# max attempts.
document:
  tasks:
    a: {run: "false", retry: {max: 3, backoff: 1s, factor: 3, max_backoff: 5s, jitter: 0}}
scenario:
  replicas:
    a: {exit: 1}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.100  a[0]#1 running
      1.100  a[0]#1 ended as failed: error: exit code 1
      1.100  a[0]#1 will be retried
      2.100  a[0]#1 ready again
      2.100  a[0]#2 admitted to n1
      2.100  a[0]#2 launching
      2.200  a[0]#2 running
      3.200  a[0]#2 ended as failed: error: exit code 1
      3.200  a[0]#2 will be retried
      6.200  a[0]#2 ready again
      6.200  a[0]#3 admitted to n1
      6.200  a[0]#3 launching
      6.300  a[0]#3 running
      7.300  a[0]#3 ended as failed: error: exit code 1
      7.300  a[0]#3 will be retried
     12.300  a[0]#3 ready again
     12.300  a[0]#4 admitted to n1
     12.300  a[0]#4 launching
     12.400  a[0]#4 running
     13.400  a[0]#4 ended as failed: error: exit code 1
     13.400  a[0]#4 failed: error: exit code 1
     13.400  a failed: error: exit code 1
     13.400  failed: a[0]#4 error: exit code 1

  workflow 1 failed, a[0]#4 error: exit code 1
    a failed
