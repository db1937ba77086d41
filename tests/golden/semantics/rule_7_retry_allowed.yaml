# Rule 7. A retry leaves allowed failures alone if any other task failed. Otherwise it reruns them and their downstream
# tasks.
document:
  tasks:
    download: {run: "false", allow_failure: true}
    train: {run: "true", needs: [download]}
    deploy: {run: "false"}
scenario:
  replicas:
    download#1: {exit: 1}
    deploy#1: {exit: 2, run: 5s}
  then:
    - 10s: retry
    - 20s: retry
    - 30s: retry

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  download is ready with 1 item
      0.000  deploy is ready with 1 item
      0.000  download[0]#1 admitted to n1
      0.000  deploy[0]#1 admitted to n1
      0.000  download[0]#1 launching
      0.000  deploy[0]#1 launching
      0.100  download[0]#1 running
      0.100  deploy[0]#1 running
      1.100  download[0]#1 ended as failed: error: exit code 1
      1.100  download[0]#1 failed: error: exit code 1
      1.100  download failed: error: exit code 1
      1.100  train is ready with 1 item
      1.100  train[0]#1 admitted to n1
      1.100  train[0]#1 launching
      1.200  train[0]#1 running
      2.200  train[0]#1 ended as succeeded
      2.200  train[0]#1 succeeded
      2.200  train succeeded
      5.100  deploy[0]#1 ended as failed: error: exit code 2
      5.100  deploy[0]#1 failed: error: exit code 2
      5.100  deploy failed: error: exit code 2
      5.100  failed: deploy[0]#1 error: exit code 2
     10.000  > retry
     10.000  retried by ann, round 2
     10.000  deploy[0]#2 admitted to n1
     10.000  deploy[0]#2 launching
     10.100  deploy[0]#2 running
     11.100  deploy[0]#2 ended as succeeded
     11.100  deploy[0]#2 succeeded
     11.100  deploy succeeded
     11.100  succeeded
     20.000  > retry
     20.000  retried by ann, round 3
     20.000  download[0]#2 admitted to n1
     20.000  download[0]#2 launching
     20.100  download[0]#2 running
     21.100  download[0]#2 ended as succeeded
     21.100  download[0]#2 succeeded
     21.100  download succeeded
     21.100  train is ready with 1 item
     21.100  train[0]#2 admitted to n1
     21.100  train[0]#2 launching
     21.200  train[0]#2 running
     22.200  train[0]#2 ended as succeeded
     22.200  train[0]#2 succeeded
     22.200  train succeeded
     22.200  succeeded
     30.000  > retry: conflict, demo.1 succeeded: there is nothing to retry

  workflow 1 succeeded
    download succeeded
    train succeeded
    deploy succeeded
