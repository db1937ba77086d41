nodes: [{gpus: 8}]
do:
  - submit: {name: one, tasks: {a: {run: work}, b: {run: work}, c: {needs: [a, b], run: work}}}
ask: [{why: one.1/c}, {why: one.1}]

expected:
  $ ffd why one.1/c
  one.1/c is waiting for a, b.
  No start estimate: it is not in the queue yet.

  What you can do:
    - look at a: ffd why one.1/a

  Details:
    - a must succeed (current state: launching)
    - b must succeed (current state: launching)

    CHECK    RESULT  DETAIL
    needs a  wait    a must succeed (current state: launching)
    needs b  wait    b must succeed (current state: launching)

  $ ffd why one.1
  one.1/a is launching on n1.
  It starts as soon as the runtime has prepared it.

  What you can do:
    - follow its log: ffd logs -f one.1/a

  Details:
    - c is waiting for a, b
