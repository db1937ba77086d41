# A scratch volume hides the image's files, so it is part of a task's work. A second run with the same volume uses the
# cached result.
document:
  tasks:
    a: {run: work, cache: true, volumes: [{mount: /workspace, scratch: true}]}
scenario:
  then:
    - 2s: submit

expected:
      0.000  1 accepted as demo.1
      0.000  1 started
      0.000  1 a is ready with 1 item
      0.000  1 a[0]#1 admitted to n1
      0.000  1 a[0]#1 launching
      0.100  1 a[0]#1 running
      1.100  1 a[0]#1 ended as succeeded
      1.100  1 a[0]#1 succeeded
      1.100  1 a succeeded
      1.100  1 succeeded
      2.000  > submit
      2.000  2 accepted as demo.2
      2.000  2 started
      2.000  2 a is ready with 1 item
      2.000  2 a[0] succeeded with the cached result of demo.1/a
      2.000  2 a succeeded
      2.000  2 succeeded

  workflow 1 succeeded
    a succeeded
  workflow 2 succeeded
    a succeeded
