# Suspended time does not count toward `wait`. The gang accepts fewer replicas after it has been eligible to start for 3
# s.
document:
  tasks:
    holder: {run: work, gang: 2}
    train: {run: train, gang: {replicas: 4, min: 2, wait: 3s}}
scenario:
  nodes: {count: 5, slots: 1}
  replicas:
    holder: {run: 1m}
  then:
    - 1s: suspend
    - 9s: resume

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  holder is ready with 1 item
      0.000  train is ready with 1 item
      0.000  holder[0]#1 admitted to n1, n2
      0.000  holder[0]#1 launching
      0.100  holder[0]#1 rank 0 started
      0.100  holder[0]#1 running
      1.000  > suspend
      1.000  suspended by ann
      9.000  > resume
      9.000  resumed by ann
     11.000  train[0]#1 admitted to n3, n4, n5
     11.000  train[0]#1 launching
     11.100  train[0]#1 rank 0 started
     11.100  train[0]#1 rank 1 started
     11.100  train[0]#1 running
     12.100  train[0]#1 rank 0 ended with code 0
     12.100  train[0]#1 rank 1 ended with code 0
     12.100  train[0]#1 rank 2 ended with code 0
     12.100  train[0]#1 ended as succeeded
     12.100  train[0]#1 succeeded
     12.100  train succeeded
     60.100  holder[0]#1 rank 0 ended with code 0
     60.100  holder[0]#1 rank 1 ended with code 0
     60.100  holder[0]#1 ended as succeeded
     60.100  holder[0]#1 succeeded
     60.100  holder succeeded
     60.100  succeeded

  workflow 1 succeeded
    holder succeeded
    train succeeded
