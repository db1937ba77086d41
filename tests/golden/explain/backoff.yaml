nodes: [{gpus: 8}]
run: {a: {run: 1s, exit: 3}}
do:
  - submit: {name: one, tasks: {a: {retry: {max: 2, backoff: 1m}, run: work}}}
  - wait: 5s
ask: [{why: one.1/a}]

expected:
  $ ffd why one.1/a
  one.1/a failed and will retry: exit code 3.
  It enters the queue again in 58s.

  What you can do:
    - read the full log: ffd logs one.1/a

  Details:
    - it happened on n1
