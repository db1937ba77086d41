# Rule 4. A failed task has no outputs, even if its failure is allowed. A task that reads them fails with an
# explanation. `careful` avoids this by checking first.
# Rule 7. A retry reruns `download` although its failure is allowed, because `train` cannot succeed without its output.
document:
  fail_fast: false
  tasks:
    download: {run: "false", allow_failure: true, outputs: {path: string}}
    train: {run: "true", env: {DATA: "${{ tasks.download.outputs.path }}"}}
    careful:
      run: "true"
      env: {DATA: "${{ tasks.download.state == 'succeeded' ? tasks.download.outputs.path : 'none' }}"}
scenario:
  replicas:
    download#1: {exit: 1, outputs: {path: "half"}}
    download#2: {outputs: {path: "all"}}
  then:
    - 10s: retry

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  download is ready with 1 item
      0.000  download[0]#1 admitted to n1
      0.000  download[0]#1 launching
      0.100  download[0]#1 running
      1.100  download[0]#1 ended as failed: error: exit code 1
      1.100  download[0]#1 failed: error: exit code 1
      1.100  download failed: error: exit code 1
      1.100  train is ready with 1 item
      1.100  careful is ready with 1 item
      1.100  train[0]#1 admitted to n1
      1.100  careful[0]#1 admitted to n1
      1.100  train[0]#1 ended as failed: input: `tasks.download.outputs.path` has no value: download failed, and only successful tasks have outputs
      1.100  careful[0]#1 launching with DATA=none
      1.100  train[0]#1 failed: input: `tasks.download.outputs.path` has no value: download failed, and only successful tasks have outputs
      1.100  train failed: input: `tasks.download.outputs.path` has no value: download failed, and only successful tasks have outputs
      1.200  careful[0]#1 running
      2.200  careful[0]#1 ended as succeeded
      2.200  careful[0]#1 succeeded
      2.200  careful succeeded
      2.200  failed: train[0]#1 input: `tasks.download.outputs.path` has no value: download failed, and only successful tasks have outputs
     10.000  > retry
     10.000  retried by ann, round 2
     10.000  download[0]#2 admitted to n1
     10.000  download[0]#2 launching
     10.100  download[0]#2 running
     11.100  download[0]#2 ended as succeeded
     11.100  download[0]#2 succeeded
     11.100  download succeeded
     11.100  train is ready with 1 item
     11.100  careful is ready with 1 item
     11.100  careful[0]#2 admitted to n1
     11.100  train[0]#2 admitted to n1
     11.100  careful[0]#2 launching with DATA=all
     11.100  train[0]#2 launching with DATA=all
     11.200  careful[0]#2 running
     11.200  train[0]#2 running
     12.200  careful[0]#2 ended as succeeded
     12.200  careful[0]#2 succeeded
     12.200  careful succeeded
     12.200  train[0]#2 ended as succeeded
     12.200  train[0]#2 succeeded
     12.200  train succeeded
     12.200  succeeded

  workflow 1 succeeded
    download succeeded
    train succeeded
    careful succeeded
