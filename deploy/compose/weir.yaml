# Configuration for compose.yaml. Host names are the Compose service names.
masters:
  - { name: master-1, host: master-1, rpcPort: 19998, raftPort: 19200 }
  - { name: master-2, host: master-2, rpcPort: 19998, raftPort: 19200 }
  - { name: master-3, host: master-3, rpcPort: 19998, raftPort: 19200 }
worker:
  port: 29999
  nats: { port: 4222 }
  # compose.yaml sets each worker's tiers.
