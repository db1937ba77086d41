# A fan-out with too many items fails with an error that names the limit.
document:
  tasks:
    many: {run: work, foreach: "${{ range(1000) }}"}
scenario:
  limits: {fanout_items_count: 100}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  many failed: expression: the task has 1000 items, but limits.fanout_items_count leaves room for only 100
      0.000  failed: many expression: the task has 1000 items, but limits.fanout_items_count leaves room for only 100

  workflow 1 failed, many expression: the task has 1000 items, but limits.fanout_items_count leaves room for only 100
    many failed
