# A cluster as services: nats-server, three masters, two workers, and a mount where asked.
#
#   docker-compose up -d --build                         docker-compose exec worker-1 weir status
#   docker-compose --profile fuse up -d                  also mounts the namespace at ./mnt of this machine
#   docker-compose down                                  persists dirty data and ends it; the data stays
#   docker-compose down --volumes                        ends it and removes its data
#
# Where the default base image cannot be pulled: WEIR_BASE=NAME:TAG docker-compose build

x-weir: &weir
  image: weir
  build:
    context: .
    network: host
    args:
      BASE: ${WEIR_BASE:-node:20-bookworm-slim}
  init: true
  restart: unless-stopped
  stop_grace_period: 10s

x-healthcheck: &healthcheck
  # Healthy while a leader answers. The exit status would also count problems of other containers.
  test: ["CMD-SHELL", "weir status --json | grep -q '\"leader\":\"'"]
  interval: 10s
  timeout: 5s
  retries: 3
  start_period: 15s

services:
  nats:
    <<: *weir
    entrypoint: ["nats-server"]
    command: ["-a", "0.0.0.0", "-p", "4222"]
    environment:
      GOGC: "400"

  # Makes the secret that masters and workers share, once; they start again until it is there.
  secret:
    <<: *weir
    restart: "no"
    entrypoint: ["sh", "-c"]
    command:
      - "umask 077; cd /var/lib/weir/secret; [ -e text ] || { head -c 32 /dev/urandom | base64 > new && mv new text; }"
    volumes:
      - secret:/var/lib/weir/secret

  master-1: &master
    <<: *weir
    command: ["master", "--name", "master-1"]
    environment: &shared
      WEIR_SECURITY_SECRET_FILE: /var/lib/weir/secret/text
    healthcheck: *healthcheck
    depends_on: [secret]
    volumes:
      - ./docs/weir.compose.yaml:/etc/weir/weir.yaml:ro
      - secret:/var/lib/weir/secret:ro
      - master-1:/var/lib/weir/master
  master-2:
    <<: *master
    command: ["master", "--name", "master-2"]
    volumes:
      - ./docs/weir.compose.yaml:/etc/weir/weir.yaml:ro
      - secret:/var/lib/weir/secret:ro
      - master-2:/var/lib/weir/master
  master-3:
    <<: *master
    command: ["master", "--name", "master-3"]
    volumes:
      - ./docs/weir.compose.yaml:/etc/weir/weir.yaml:ro
      - secret:/var/lib/weir/secret:ro
      - master-3:/var/lib/weir/master

  worker-1: &worker
    <<: *weir
    command: ["worker"]
    environment:
      <<: *shared
      WEIR_WORKER_HOST: worker-1
      # A call of a store that hangs holds a thread.
      UV_THREADPOOL_SIZE: "32"
      # Memory of large buffers goes back to the system as soon as they are done with.
      MALLOC_MMAP_THRESHOLD_: "131072"
    healthcheck: *healthcheck
    shm_size: 512m
    # worker.shutdownTimeoutMs for write-back, and time to move the rest from memory to disk.
    stop_grace_period: 3m
    # Services stop in reverse order, so write-back still has the masters and NATS.
    depends_on: [nats, master-1, master-2, master-3]
    volumes:
      - ./docs/weir.compose.yaml:/etc/weir/weir.yaml:ro
      - secret:/var/lib/weir/secret:ro
      - worker-1:/var/lib/weir/blocks
      - root:/var/lib/weir/root
  worker-2:
    <<: *worker
    environment:
      <<: *shared
      WEIR_WORKER_HOST: worker-2
      UV_THREADPOOL_SIZE: "32"
      MALLOC_MMAP_THRESHOLD_: "131072"
    volumes:
      - ./docs/weir.compose.yaml:/etc/weir/weir.yaml:ro
      - secret:/var/lib/weir/secret:ro
      - worker-2:/var/lib/weir/blocks
      - root:/var/lib/weir/root

  fuse:
    <<: *weir
    profiles: [fuse]
    command: ["fuse"]
    user: root
    environment:
      WEIR_FUSE_ALLOW_OTHER: "true"
    devices: [/dev/fuse]
    cap_add: [SYS_ADMIN]
    security_opt: ["apparmor:unconfined"]
    # It publishes its open files, before the workers stop.
    stop_grace_period: 1m
    depends_on: [worker-1, worker-2]
    volumes:
      - ./docs/weir.compose.yaml:/etc/weir/weir.yaml:ro
      - type: bind
        source: ./mnt
        target: /mnt/weir
        bind:
          propagation: rshared

volumes:
  # Of masters and workers, not of mounts.
  secret:
  master-1:
  master-2:
  master-3:
  worker-1:
  worker-2:
  # The under storage of "/": every worker must see the same directory. A real deployment names a bucket here.
  root:
