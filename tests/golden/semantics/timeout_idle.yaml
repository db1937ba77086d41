# `timeout.idle` limits the time without a heartbeat. The test cluster sends no heartbeats, so the time counts from the
# start.
document:
  tasks:
    a: {run: work, timeout: {idle: 4s}}
scenario:
  replicas:
    a: {run: 1h}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  a is ready with 1 item
      0.000  a[0]#1 admitted to n1
      0.000  a[0]#1 launching
      0.100  a[0]#1 running
      4.100  a[0]#1 stopping: timeout: no log line, progress or heartbeat for 4s
      4.100  a[0]#1 hung, so the time until its timeout is lost
      4.300  a[0]#1 ended as failed: timeout: no log line, progress or heartbeat for 4s
      4.300  a[0]#1 failed: timeout: no log line, progress or heartbeat for 4s
      4.300  a failed: timeout: no log line, progress or heartbeat for 4s
      4.300  failed: a[0]#1 timeout: no log line, progress or heartbeat for 4s

  workflow 1 failed, a[0]#1 timeout: no log line, progress or heartbeat for 4s
    a failed
