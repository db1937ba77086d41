# The workload of `ffd demo`, about 100,000 tasks per day. Each `share` is a relative part of the 260 submissions per hour.
# You can also run this file in the simulator:
#   ffd simulate workload.yaml --nodes 1000x8:H100 --for 6h
seed: 1
for: 24h
arrivals: {per_hour: 260}
failures: {rate: 0.05}
tenants:
  research: {share: 0, weight: 3}
  research/llm: {share: 6, weight: 3, quota: {gpus: 3600}}
  research/vision: {share: 5, weight: 1, quota: {gpus: 1400}}
  research/biology: {share: 2, weight: 1, quota: {gpus: 600}}
  products: {share: 0, weight: 2}
  products/search: {share: 4, weight: 2, quota: {gpus: 1600}}
  products/speech: {share: 3, weight: 1, quota: {gpus: 800}}
jobs:
  - name: pretrain
    share: 0.9
    priority: 700
    duration: {lognormal: {median: 8h, sigma: 0.5}}
    task:
      command: [torchrun, pretrain.py, --config, base.toml]
      gang: {replicas: 32, topology: {level: block}}
      resources: {gpus: 8, cpus: 96, rdma: true}
      checkpoint: {grace: 1s}
      retry: 3
  - name: train
    share: 10
    duration: {lognormal: {median: 4h, sigma: 0.5}}
    task:
      command: [torchrun, train.py]
      gang: {replicas: 8, topology: same-rack}
      resources: {gpus: 8, cpus: 96, rdma: true}
      checkpoint: {grace: 1s}
      retry: 3
  - name: finetune
    share: 12
    tasks:
      tokenize:
        duration: {lognormal: {median: 12m, sigma: 0.5}}
        task: {command: [python, tokenize.py], resources: {cpus: 32, memory: 128Gi}, retry: 2}
      train:
        duration: {lognormal: {median: 2h, sigma: 0.5}}
        task:
          needs: [tokenize]
          command: [torchrun, finetune.py]
          gang: 4
          resources: {gpus: 8, cpus: 96, rdma: true}
          checkpoint: {grace: 1s}
          retry: 3
      evaluate:
        duration: {lognormal: {median: 10m, sigma: 0.6}}
        task:
          needs: [train]
          matrix: {suite: [arc, gsm8k, hellaswag, humaneval, mmlu, piqa, truthfulqa, winogrande]}
          command: [python, evaluate.py, "${{ matrix.suite }}"]
          resources: {gpus: 1, cpus: 8}
          retry: 1
      report:
        duration: 2m
        task: {needs: [evaluate], command: [python, report.py], resources: {cpus: 2}}
  - name: train-small
    share: 60
    duration: {lognormal: {median: 3h, sigma: 0.5}}
    task: {command: [torchrun, train.py], resources: {gpus: 8, cpus: 96}, checkpoint: {grace: 1s}, retry: 2}
  - name: sweep
    share: 18
    tasks:
      try:
        duration: {lognormal: {median: 25m, sigma: 0.5}}
        task:
          matrix: {lr: [1e-5, 3e-5, 1e-4, 3e-4, 1e-3, 3e-3, 1e-2, 3e-2], seed: [1, 2, 3, 4, 5, 6]}
          command: [python, try.py, "${{ matrix.lr }}", "${{ matrix.seed }}"]
          resources: {gpus: 1, cpus: 8}
          allow_failure: true
      choose:
        duration: 3m
        task: {needs: [try], command: [python, choose.py], resources: {cpus: 2}}
  - name: label-images
    share: 14
    tasks:
      label:
        duration: {lognormal: {median: 15m, sigma: 0.4}}
        task:
          matrix: {part: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11], region: [ap, br, ca, de, eu, in, jp, us]}
          command: [python, label.py, "${{ matrix.region }}/${{ matrix.part }}"]
          resources: {gpus: 1, cpus: 6}
          max_parallel: 64
          retry: 2
  - name: notebook
    share: 70
    duration: {exponential: {mean: 2h}}
    task: {command: [jupyter, lab], resources: {gpus: 1, cpus: 8}}
  - name: ingest
    share: 60
    tasks:
      clean:
        duration: {lognormal: {median: 6m, sigma: 0.5}}
        task:
          matrix: {hour: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23]}
          command: [python, clean.py, "${{ matrix.hour }}"]
          resources: {cpus: 16, memory: 32Gi}
          retry: 2
      publish:
        duration: 2m
        task: {needs: [clean], command: [python, publish.py], resources: {cpus: 4}}
