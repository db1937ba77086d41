# If a workflow is cancelled during a drain, its evicted tasks are cancelled instead of requeued.
document:
  tasks:
    train: {run: train, checkpoint: {grace: 5s}}
scenario:
  nodes: {count: 2, slots: 1}
  replicas:
    train: {run: 10s, stop: 3s}
  then:
    - 2s: drain n1
    - 3s: cancel

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  train is ready with 1 item
      0.000  train[0]#1 admitted to n1
      0.000  train[0]#1 launching
      0.100  train[0]#1 running
      2.000  > drain n1
      2.000  n1 drained by ann
      2.000  train[0]#1 stopping: preempted: n1 was drained by ann
      3.000  > cancel
      3.000  will end as cancelled: cancelled by ann
      5.000  train[0]#1 ended as failed: preempted: n1 was drained by ann
      5.000  train[0]#1 cancelled: cancelled by ann
      5.000  train cancelled: cancelled by ann
      5.000  cancelled: cancelled by ann

  workflow 1 cancelled, cancelled by ann
    train cancelled
