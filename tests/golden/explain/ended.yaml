nodes: [{gpus: 8}]
run: {a: {run: 1s, exit: 3, tail: "cannot open data.bin"}}
do:
  - submit: {name: one, tasks: {a: {run: work}, b: {needs: [a], run: work}}}
  - wait: 5s
ask: [{why: one.1}, {why: one.1/a}, {why: one.1/b}]

expected:
  $ ffd why one.1
  one.1 failed: a: exit code 3

  cause: a on n1: exit code 3
    | cannot open data.bin
  full log:  ffd logs one.1/a

  $ ffd why one.1/a
  one.1/a failed: exit code 3

  cause: on n1: exit code 3
    | cannot open data.bin
  full log:  ffd logs one.1/a

  $ ffd why one.1/b
  one.1/b cancelled: a failed: exit code 3
