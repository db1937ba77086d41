# A drained task keeps its queue position until another node has capacity. The drain's grace period overrides the task's
# grace period.
document:
  tasks:
    train: {run: train, checkpoint: {grace: 5m}}
    small: {run: work}
scenario:
  nodes: {count: 1, slots: 1}
  replicas:
    train#1: {run: 10s, stop: 1m}
  then:
    - 3s: drain n1 grace=1s
    - 5s: priority 1 400
    - 6s: uncordon n1

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  train is ready with 1 item
      0.000  small is ready with 1 item
      0.000  train[0]#1 admitted to n1
      0.000  train[0]#1 launching
      0.100  train[0]#1 running
      3.000  > drain n1 grace=1s
      3.000  n1 drained by ann
      3.000  train[0]#1 stopping: preempted: n1 was drained by ann
      4.000  train[0]#1 ended as failed: preempted: n1 was drained by ann
      4.000  train[0]#1 ready again
      5.000  > priority 1 400
      5.000  priority set to 400
      6.000  > uncordon n1
      6.000  n1 uncordoned by ann
      6.000  train[0]#2 admitted to n1
      6.000  train[0]#2 launching
      6.100  train[0]#2 running
      7.100  train[0]#2 ended as succeeded
      7.100  train[0]#2 succeeded
      7.100  train succeeded
      7.100  small[0]#1 admitted to n1
      7.100  small[0]#1 launching
      7.200  small[0]#1 running
      8.200  small[0]#1 ended as succeeded
      8.200  small[0]#1 succeeded
      8.200  small succeeded
      8.200  succeeded

  workflow 1 succeeded
    train succeeded
    small succeeded
