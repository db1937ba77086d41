# An elastic gang waits 3 s for its full size of 4 replicas. It then starts with as many as fit, but at least 2.
document:
  tasks:
    holder: {run: work, gang: 2}
    train: {run: train, gang: {replicas: 4, min: 2, wait: 3s}}
scenario:
  nodes: {count: 5, slots: 1}
  replicas:
    holder: {run: 20s}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  holder is ready with 1 item
      0.000  train is ready with 1 item
      0.000  holder[0]#1 admitted to n1, n2
      0.000  holder[0]#1 launching
      0.100  holder[0]#1 rank 0 started
      0.100  holder[0]#1 running
      3.000  train[0]#1 admitted to n3, n4, n5
      3.000  train[0]#1 launching
      3.100  train[0]#1 rank 0 started
      3.100  train[0]#1 rank 1 started
      3.100  train[0]#1 running
      4.100  train[0]#1 rank 0 ended with code 0
      4.100  train[0]#1 rank 1 ended with code 0
      4.100  train[0]#1 rank 2 ended with code 0
      4.100  train[0]#1 ended as succeeded
      4.100  train[0]#1 succeeded
      4.100  train succeeded
     20.100  holder[0]#1 rank 0 ended with code 0
     20.100  holder[0]#1 rank 1 ended with code 0
     20.100  holder[0]#1 ended as succeeded
     20.100  holder[0]#1 succeeded
     20.100  holder succeeded
     20.100  succeeded

  workflow 1 succeeded
    holder succeeded
    train succeeded
