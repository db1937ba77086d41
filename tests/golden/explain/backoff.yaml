nodes: [{gpus: 8}]
run: {a: {run: 1s, exit: 3}}
do:
  - submit: {name: one, tasks: {a: {retry: {max: 2, backoff: 1m}, run: work}}}
  - wait: 5s
ask: [{why: one.1/a}]

expected:
  $ ffd why one.1/a
  one.1/a is in backoff: attempt 1 failed: exit code 3; retrying in 58.8 s

  previous attempt: on n1: exit code 3
  full log:  ffd logs one.1/a
