# Rule 5. If one replica fails to launch, the whole gang is stopped and launched again. This does not consume a retry.
document:
  tasks:
    gang: {run: train, gang: 2, retry: {max: 0, backoff: 1s, jitter: 0}}
scenario:
  replicas:
    gang#1:1: {refuse: image-pull, message: "no answer", start: 300ms}
    gang#1: {run: 1h}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  gang is ready with 1 item
      0.000  gang[0]#1 admitted to n1
      0.000  gang[0]#1 launching
      0.100  gang[0]#1 rank 0 started
      0.300  gang[0]#1 rank 1 ended without an exit code
      0.300  gang[0]#1 stopping: image-pull: no answer (rank 1)
      0.500  gang[0]#1 rank 0 ended with code 143
      0.500  gang[0]#1 ended as failed: image-pull: no answer (rank 1)
      0.500  gang[0]#1 will be retried
     60.500  gang[0]#1 ready again
     60.500  gang[0]#2 admitted to n1
     60.500  gang[0]#2 launching
     60.600  gang[0]#2 rank 0 started
     60.600  gang[0]#2 running
     61.600  gang[0]#2 rank 0 ended with code 0
     61.600  gang[0]#2 rank 1 ended with code 0
     61.600  gang[0]#2 ended as succeeded
     61.600  gang[0]#2 succeeded
     61.600  gang succeeded
     61.600  succeeded

  workflow 1 succeeded
    gang succeeded
