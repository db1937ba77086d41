# Without duration estimates, two gangs may overtake the gang that does not fit. After that, its reserved node accepts
# no other work.
document:
  tasks:
    small: {run: work, resources: {gpus: 1}}
    whole: {run: work, resources: {gpus: 2}}
scenario:
  nodes: {gpu_count: 2, gpu_type: H100}
  policy: {preempt: "off", overtakes_count: 2}
  then:
    - 600ms: submit only=small
    - 700ms: submit only=small
    - 800ms: submit only=small
    - 900ms: submit only=small

expected:
      0.000  1 accepted as demo.1
      0.000  1 started
      0.000  1 small is ready with 1 item
      0.000  1 whole is ready with 1 item
      0.000  1 small[0]#1 admitted to n1
      0.000  1 small[0]#1 launching
      0.100  1 small[0]#1 running
      0.600  > submit only=small
      0.600  2 accepted as demo.2
      0.600  2 started
      0.600  2 small is ready with 1 item
      0.600  2 small[0]#1 admitted to n1
      0.600  2 small[0]#1 launching
      0.700  > submit only=small
      0.700  3 accepted as demo.3
      0.700  3 started
      0.700  3 small is ready with 1 item
      0.700  2 small[0]#1 running
      0.800  > submit only=small
      0.800  4 accepted as demo.4
      0.800  4 started
      0.800  4 small is ready with 1 item
      0.900  > submit only=small
      0.900  5 accepted as demo.5
      0.900  5 started
      0.900  5 small is ready with 1 item
      1.100  1 small[0]#1 ended as succeeded
      1.100  1 small[0]#1 succeeded
      1.100  1 small succeeded
      1.100  3 small[0]#1 admitted to n1
      1.100  3 small[0]#1 launching
      1.200  3 small[0]#1 running
      1.700  2 small[0]#1 ended as succeeded
      1.700  2 small[0]#1 succeeded
      1.700  2 small succeeded
      1.700  2 succeeded
      2.200  3 small[0]#1 ended as succeeded
      2.200  3 small[0]#1 succeeded
      2.200  3 small succeeded
      2.200  3 succeeded
      2.200  1 whole[0]#1 admitted to n1
      2.200  1 whole[0]#1 launching
      2.300  1 whole[0]#1 running
      3.300  1 whole[0]#1 ended as succeeded
      3.300  1 whole[0]#1 succeeded
      3.300  1 whole succeeded
      3.300  1 succeeded
      3.300  4 small[0]#1 admitted to n1
      3.300  5 small[0]#1 admitted to n1
      3.300  4 small[0]#1 launching
      3.300  5 small[0]#1 launching
      3.400  4 small[0]#1 running
      3.400  5 small[0]#1 running
      4.400  4 small[0]#1 ended as succeeded
      4.400  4 small[0]#1 succeeded
      4.400  4 small succeeded
      4.400  4 succeeded
      4.400  5 small[0]#1 ended as succeeded
      4.400  5 small[0]#1 succeeded
      4.400  5 small succeeded
      4.400  5 succeeded

  workflow 1 succeeded
    small succeeded
    whole succeeded
  workflow 2 succeeded
    small succeeded
  workflow 3 succeeded
    small succeeded
  workflow 4 succeeded
    small succeeded
  workflow 5 succeeded
    small succeeded
