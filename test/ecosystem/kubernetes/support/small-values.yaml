# The smallest useful installation.
master: { replicas: 1 }
worker: { replicas: 1 }
nats: { replicas: 1 }
gateway: { replicas: 0 }
