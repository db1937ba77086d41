# Rule 1. A `not-failed` dependency lets a task follow an optional step. `train` runs although `download` is disabled,
# and `publish` runs although no repair was needed. `plain` requires success, so a skipped dependency does not satisfy
# it.
document:
  params: {fetch: false}
  tasks:
    prepare: {run: "true"}
    download: {run: "true", needs: [prepare], when: params.fetch}
    unpack: {run: "true", needs: [download]}
    train: {run: "true", needs: {unpack: not-failed}}
    plain: {run: "true", needs: [download]}
    repair: {run: "true", needs: {train: failed}}
    publish: {run: "true", needs: {train: success, repair: not-failed}}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  prepare is ready with 1 item
      0.000  prepare[0]#1 admitted to n1
      0.000  prepare[0]#1 launching
      0.100  prepare[0]#1 running
      1.100  prepare[0]#1 ended as succeeded
      1.100  prepare[0]#1 succeeded
      1.100  prepare succeeded
      1.100  download skipped: expression: the `when` condition is false: params.fetch
      1.100  unpack skipped: need: download skipped, but the required outcome is success
      1.100  plain skipped: need: download skipped, but the required outcome is success
      1.100  train is ready with 1 item
      1.100  train[0]#1 admitted to n1
      1.100  train[0]#1 launching
      1.200  train[0]#1 running
      2.200  train[0]#1 ended as succeeded
      2.200  train[0]#1 succeeded
      2.200  train succeeded
      2.200  repair skipped: need: train succeeded, but the required outcome is failed
      2.200  publish is ready with 1 item
      2.200  publish[0]#1 admitted to n1
      2.200  publish[0]#1 launching
      2.300  publish[0]#1 running
      3.300  publish[0]#1 ended as succeeded
      3.300  publish[0]#1 succeeded
      3.300  publish succeeded
      3.300  succeeded

  workflow 1 succeeded
    prepare succeeded
    download skipped
    unpack skipped
    train succeeded
    plain skipped
    repair skipped
    publish succeeded
