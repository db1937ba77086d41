nodes: [{gpus: 8}]
do:
  - submit: {name: one, tasks: {a: {run: work}, b: {run: work}, c: {needs: [a, b], run: work}}}
ask: [{why: one.1/c}, {why: one.1}]

expected:
  $ ffd why one.1/c
  one.1/c is waiting for a, b

    CHECK    RESULT  DETAIL
    needs a  wait    a must succeed (current state: launching)
    needs b  wait    b must succeed (current state: launching)

  $ ffd why one.1
  one.1 is running: a is launching on n1

    TASK  ITEMS  WAITS FOR  DETAIL
    c         1  needs      waiting for a, b
