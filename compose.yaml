# A Weir cluster: nats-server, three masters, two workers and an optional FUSE mount.
#
#   docker-compose up -d --build               Start the cluster.
#   docker-compose exec worker-1 weir status   Show its status.
#   docker-compose --profile fuse up -d        Also mount Weir at ./mnt on the host.
#   docker-compose down                        Persist dirty data and stop, keeping the volumes.
#   docker-compose down --volumes              Stop and delete all data.
#
# To use another base image: WEIR_BASE=NAME:TAG docker-compose build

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
  # Checks only for a leader. The exit status would also reflect problems in other containers.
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

  # Generates the cluster secret once. Masters and workers restart until it exists.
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
      # Each hanging UFS call occupies a thread.
      UV_THREADPOOL_SIZE: "32"
      # Return large buffers to the operating system as soon as they are freed.
      MALLOC_MMAP_THRESHOLD_: "131072"
    healthcheck: *healthcheck
    shm_size: 512m
    # Covers worker.shutdownTimeoutMs, plus time to move remaining dirty data to disk.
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
    # The mount flushes its open files before the workers stop.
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
  # Shared by masters and workers. FUSE mounts must not have it.
  secret:
  master-1:
  master-2:
  master-3:
  worker-1:
  worker-2:
  # The root UFS, shared by all workers. In production, set master.rootUri to a bucket instead.
  root:
