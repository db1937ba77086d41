# Suspended time never counts toward `timeout.queue`. `waits` fails after 3 s of unsuspended time in the queue.
document:
  fail_fast: true
  tasks:
    holder: {run: work}
    waits: {run: work, timeout: {queue: 3s}}
scenario:
  nodes: {slots: 1}
  replicas:
    holder: {run: 1m}
  then:
    - 2s: suspend
    - 5s: restart
    - 12s: resume
    - 12200ms: priority 1 700
    - 12500ms: restart

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  holder is ready with 1 item
      0.000  waits is ready with 1 item
      0.000  holder[0]#1 admitted to n1
      0.000  holder[0]#1 launching
      0.100  holder[0]#1 running
      2.000  > suspend
      2.000  suspended by ann
      5.000  > restart
     12.000  > resume
     12.000  resumed by ann
     12.200  > priority 1 700
     12.200  priority set to 700
     12.500  > restart
     13.000  waits[0] failed: queue-timeout: not scheduled within 3s
     13.000  will end as failed: waits[0] queue-timeout: not scheduled within 3s
     13.000  waits failed: queue-timeout: not scheduled within 3s
     13.000  holder[0]#1 stopping: fail-fast: waits failed: not scheduled within 3s
     13.200  holder[0]#1 ended as cancelled: fail-fast: waits failed: not scheduled within 3s
     13.200  holder[0]#1 cancelled: fail-fast: waits failed: not scheduled within 3s
     13.200  holder cancelled: fail-fast: waits failed: not scheduled within 3s
     13.200  failed: waits[0] queue-timeout: not scheduled within 3s

  workflow 1 failed, waits[0] queue-timeout: not scheduled within 3s
    holder cancelled
    waits failed
