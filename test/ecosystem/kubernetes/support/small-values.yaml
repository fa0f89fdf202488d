# The smallest useful installation.
cluster: { minReadySeconds: 0 }
root: { volume: { size: 1Gi, accessMode: ReadWriteMany } }
master:
  replicas: 1
  storage: { size: 1Gi }
  resources: &small { requests: { cpu: 10m, memory: 32Mi } }
worker:
  replicas: 1
  memory: { size: 64Mi }
  storage: { size: 1Gi }
  resources: *small
gateway: { replicas: 0, resources: *small }
datasets: { allowedUris: ["s3://photos", "s3://lake"], allowedEndpoints: ["http://s3:9000"] }
