params: { rate: 0.01 }
jobs:
  train:
    in: /images
    out: /model.pt
    metrics: /metrics.json
    run: [python, train.py, "{in}", "{out:0}", "{out:1}", "${params.rate}"]
    env: { OMP_NUM_THREADS: "1" }
    deterministic: false
    resumable: true
