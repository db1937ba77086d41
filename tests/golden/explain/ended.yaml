nodes: [{gpus: 8}]
run: {a: {run: 1s, exit: 3, tail: "cannot open data.bin"}}
do:
  - submit: {name: one, tasks: {a: {run: work}, b: {needs: [a], run: work}}}
  - wait: 5s
ask: [{why: one.1}, {why: one.1/a}, {why: one.1/b}]

expected:
  $ ffd why one.1
  one.1 failed: a: exit code 3.
  It ended 3s ago.

  What you can do:
    - read the full log: ffd logs one.1/a
    - run the unfinished tasks again: ffd retry one.1

  Details:
    - it happened on n1

  Last log lines:
    | cannot open data.bin

  $ ffd why one.1/a
  one.1/a failed: exit code 3.
  It ended 3s ago.

  What you can do:
    - read the full log: ffd logs one.1/a
    - run the unfinished tasks again: ffd retry one.1

  Details:
    - it happened on n1

  Last log lines:
    | cannot open data.bin

  $ ffd why one.1/b
  one.1/b was skipped: a failed, but the required outcome is success.
  It ended 3s ago.

  What you can do:
    - run the unfinished tasks again: ffd retry one.1
