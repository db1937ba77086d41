# Rule 4. A downstream task sees the outputs of the successful attempt, not the value (1) from the failed first attempt.
# Values keep their types. A fan-out's outputs are lists in item order, regardless of which item ends first.
document:
  tasks:
    one: {run: work, outputs: {n: int, words: json}, retry: {max: 1, backoff: 1s, jitter: 0}}
    many: {run: work, foreach: [10, 20, 30], outputs: {n: int}}
    child:
      command: [use, "${{ tasks.one.outputs.n }}"]
      env:
        N: ${{ tasks.one.outputs.n + 1 }}
        WORDS: ${{ tasks.one.outputs.words }}
        ALL: ${{ tasks.many.outputs.n }}
scenario:
  replicas:
    one#1: {exit: 1, outputs: {n: "1"}}
    one#2: {outputs: {n: "2", words: '["a", {"b": null}]'}}
    many[0]: {run: 3s, outputs: {n: "100"}}
    many[1]: {run: 2s, outputs: {n: "200"}}
    many[2]: {run: 1s, outputs: {n: "300"}}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  one is ready with 1 item
      0.000  many is ready with 3 items
      0.000  one[0]#1 admitted to n1
      0.000  many[0]#1 admitted to n1
      0.000  many[1]#1 admitted to n1
      0.000  many[2]#1 admitted to n1
      0.000  one[0]#1 launching
      0.000  many[0]#1 launching
      0.000  many[1]#1 launching
      0.000  many[2]#1 launching
      0.100  one[0]#1 running
      0.100  many[0]#1 running
      0.100  many[1]#1 running
      0.100  many[2]#1 running
      1.100  one[0]#1 ended as failed: error: exit code 1
      1.100  one[0]#1 will be retried
      1.100  many[2]#1 ended as succeeded
      1.100  many[2]#1 succeeded
      2.100  many[1]#1 ended as succeeded
      2.100  many[1]#1 succeeded
      2.100  one[0]#1 ready again
      2.100  one[0]#2 admitted to n1
      2.100  one[0]#2 launching
      2.200  one[0]#2 running
      3.100  many[0]#1 ended as succeeded
      3.100  many[0]#1 succeeded
      3.100  many succeeded
      3.200  one[0]#2 ended as succeeded
      3.200  one[0]#2 succeeded
      3.200  one succeeded
      3.200  child is ready with 1 item
      3.200  child[0]#1 admitted to n1
      3.200  child[0]#1 launching with N=3, WORDS=["a",{"b":null}], ALL=[100,200,300], argv=use 2
      3.300  child[0]#1 running
      4.300  child[0]#1 ended as succeeded
      4.300  child[0]#1 succeeded
      4.300  child succeeded
      4.300  succeeded

  workflow 1 succeeded
    one succeeded
    many succeeded
    child succeeded
