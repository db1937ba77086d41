# An item that cannot run on this cluster holds no `max_parallel` slot, so it does not block other items. It becomes
# eligible once the cluster has grown.
document:
  max_parallel: 1
  tasks:
    big: {run: work, gang: 3}
    small: {run: work, foreach: [1, 2, 3]}
scenario:
  nodes: {count: 2, slots: 1}
  then:
    - 1500ms: nodes 3

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  big is ready with 1 item
      0.000  small is ready with 3 items
      0.000  small[0]#1 admitted to n1
      0.000  small[0]#1 launching
      0.100  small[0]#1 running
      1.100  small[0]#1 ended as succeeded
      1.100  small[0]#1 succeeded
      1.100  small[1]#1 admitted to n1
      1.100  small[1]#1 launching
      1.200  small[1]#1 running
      1.500  > nodes 3
      2.200  small[1]#1 ended as succeeded
      2.200  small[1]#1 succeeded
      2.200  big[0]#1 admitted to n1, n2, n3
      2.200  big[0]#1 launching
      2.300  big[0]#1 rank 0 started
      2.300  big[0]#1 rank 1 started
      2.300  big[0]#1 running
      3.300  big[0]#1 rank 0 ended with code 0
      3.300  big[0]#1 rank 1 ended with code 0
      3.300  big[0]#1 rank 2 ended with code 0
      3.300  big[0]#1 ended as succeeded
      3.300  big[0]#1 succeeded
      3.300  big succeeded
      3.300  small[2]#1 admitted to n1
      3.300  small[2]#1 launching
      3.400  small[2]#1 running
      4.400  small[2]#1 ended as succeeded
      4.400  small[2]#1 succeeded
      4.400  small succeeded
      4.400  succeeded

  workflow 1 succeeded
    big succeeded
    small succeeded
