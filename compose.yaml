# A Weir cluster that survives the loss of any one server: three masters, two workers with their
# NATS servers, and two gateways. See docs/operations/compose.md.
#
#   docker compose up --build --wait           Start the cluster.
#   docker compose exec cli weir status        Show its status, or run any other command as admin.
#   docker compose logs cli                    Show the link that signs you in to the dashboard.
#   docker compose --profile fuse up --wait    Also mount Weir at ./shared/weir on the host.
#   docker compose --profile dask up --wait    Also share that mount with a Dask container.
#   docker compose --profile dask down         Persist dirty data and stop, keeping the volumes.

x-weir: &weir
  image: ${WEIR_IMAGE:-weir}
  pull_policy: never
  init: true
  restart: unless-stopped
  stop_grace_period: 10s

# Each process reports its own readiness. Docker does not restart a container for being unready.
x-healthcheck: &healthcheck
  interval: 10s
  # A slow process is still healthy.
  timeout: 30s
  retries: 3
  # On a busy machine, `up` would otherwise give up on a service that is still starting.
  start_period: 3m

# Taken from the shell or from .env, if set. See docs/operations/proxy.md.
x-proxy: &proxy
  HTTPS_PROXY:
  HTTP_PROXY:
  NO_PROXY:
  https_proxy:
  http_proxy:
  no_proxy:

services:
  # Creates the CA and the cluster secret once, issues all certificates, gives the workers their
  # disks, and exits.
  certs:
    <<: *weir
    # Only this service builds the image, because concurrent builds of one tag can collide.
    build:
      context: .
      network: host
      args:
        # Without WEIR_BASE, this names an unset variable, so the Dockerfile's default applies.
        - &base ${WEIR_BASE:+BASE=}${WEIR_BASE:-WEIR_BASE}
    restart: "no"
    user: root
    network_mode: none
    working_dir: /certs
    entrypoint: ["sh", "-ec"]
    command:
      - |
        [ -e ca/ca.crt ] || weir cert init --dir ca
        for name in master-* worker-* mount admin; do
          weir cert issue "$${name%-*}" --dir ca --name "$$name" --out "$$name"
          chown -R weir "$$name"
        done
        weir cert issue gateway --dir ca --out gateway --host gateway-1 gateway-2 localhost 127.0.0.1
        chown -R weir gateway
        chown weir /tiers/*
    volumes:
      - ./deploy/compose/weir.yaml:/etc/weir/weir.yaml:ro
      - ca:/certs/ca
      - certs-master-1:/certs/master-1
      - certs-master-2:/certs/master-2
      - certs-master-3:/certs/master-3
      - certs-worker-1:/certs/worker-1
      - certs-worker-2:/certs/worker-2
      - certs-mount:/certs/mount
      - certs-gateway:/certs/gateway
      - certs-admin:/certs/admin
      - worker-1:/tiers/disk-1
      - worker-2:/tiers/disk-2

  cli:
    <<: *weir
    entrypoint: ["sh", "-c"]
    # Only those who control Docker can read this log, and they can already act as the admin.
    command: ["until weir dashboard; do sleep 2; done; exec sleep infinity"]
    environment:
      WEIR_GATEWAY_PUBLIC_URL: https://localhost:${WEIR_HTTP_PORT:-19999}
      WEIR_GATEWAY_S3_PUBLIC_URL: https://localhost:${WEIR_S3_API_PORT:-19990}
    depends_on: &after-certs
      certs: { condition: service_completed_successfully }
    volumes:
      - ./deploy/compose/weir.yaml:/etc/weir/weir.yaml:ro
      - certs-admin:/etc/weir/certs:ro

  master-1: &master
    <<: *weir
    command: ["master", "--name", "master-1"]
    environment: *proxy
    healthcheck:
      <<: *healthcheck
      test: ["CMD", "curl", "-fsS", "--noproxy", "*", "http://127.0.0.1:19300/readyz"]
    depends_on: *after-certs
    volumes:
      - ./deploy/compose/weir.yaml:/etc/weir/weir.yaml:ro
      - certs-master-1:/etc/weir/certs:ro
      - master-1:/var/lib/weir/master
  master-2:
    <<: *master
    command: ["master", "--name", "master-2"]
    volumes:
      - ./deploy/compose/weir.yaml:/etc/weir/weir.yaml:ro
      - certs-master-2:/etc/weir/certs:ro
      - master-2:/var/lib/weir/master
  master-3:
    <<: *master
    command: ["master", "--name", "master-3"]
    volumes:
      - ./deploy/compose/weir.yaml:/etc/weir/weir.yaml:ro
      - certs-master-3:/etc/weir/certs:ro
      - master-3:/var/lib/weir/master

  # Creates the cluster at the first start, and exits. Later it fails if all masters are empty.
  init:
    <<: *weir
    restart: "no"
    command: ["cluster", "init", "--timeout", "5min", "--record", "/var/lib/weir/cluster-id"]
    depends_on: [master-1, master-2, master-3]
    volumes:
      - ./deploy/compose/weir.yaml:/etc/weir/weir.yaml:ro
      - certs-admin:/etc/weir/certs:ro
      - initialized:/var/lib/weir

  worker-1: &worker
    <<: *weir
    command: ["worker"]
    environment:
      <<: *proxy
      WEIR_WORKER_HOST: worker-1
      # Each worker has its own paths, because `fuse` mounts the tiers of both.
      WEIR_WORKER_TIERS: >-
        [{"medium": "MEM", "directories": ["/tiers/memory-1"], "quotaBytes": "${WEIR_MEMORY_QUOTA:-256MiB}"},
         {"medium": "SSD", "directories": ["/tiers/disk-1"], "quotaBytes": "${WEIR_DISK_QUOTA:-10GiB}"}]
      # Each hanging UFS call occupies a thread.
      UV_THREADPOOL_SIZE: "32"
      # Return large buffers to the operating system, but reuse those of single messages.
      MALLOC_MMAP_THRESHOLD_: "4194304"
      MALLOC_TRIM_THRESHOLD_: "16777216"
    healthcheck:
      <<: *healthcheck
      test: ["CMD", "curl", "-fsS", "--noproxy", "*", "http://127.0.0.1:19310/readyz"]
    # Covers worker.shutdownTimeoutMs, plus time to move remaining dirty data to disk.
    stop_grace_period: 3m
    # Services stop in reverse order, so write-back still has the masters.
    depends_on:
      master-1: { condition: service_started }
      master-2: { condition: service_started }
      master-3: { condition: service_started }
      init: { condition: service_completed_successfully }
    volumes:
      - ./deploy/compose/weir.yaml:/etc/weir/weir.yaml:ro
      - certs-worker-1:/etc/weir/certs:ro
      - memory-1:/tiers/memory-1
      - worker-1:/tiers/disk-1
      - root:/var/lib/weir/root
  worker-2:
    <<: *worker
    environment:
      <<: *proxy
      WEIR_WORKER_HOST: worker-2
      WEIR_WORKER_TIERS: >-
        [{"medium": "MEM", "directories": ["/tiers/memory-2"], "quotaBytes": "${WEIR_MEMORY_QUOTA:-256MiB}"},
         {"medium": "SSD", "directories": ["/tiers/disk-2"], "quotaBytes": "${WEIR_DISK_QUOTA:-10GiB}"}]
      UV_THREADPOOL_SIZE: "32"
      MALLOC_MMAP_THRESHOLD_: "4194304"
      MALLOC_TRIM_THRESHOLD_: "16777216"
    volumes:
      - ./deploy/compose/weir.yaml:/etc/weir/weir.yaml:ro
      - certs-worker-2:/etc/weir/certs:ro
      - memory-2:/tiers/memory-2
      - worker-2:/tiers/disk-2
      - root:/var/lib/weir/root

  gateway-1: &gateway
    <<: *weir
    command: ["gateway", "--host", "0.0.0.0"]
    hostname: gateway-1
    ports:
      - "127.0.0.1:${WEIR_HTTP_PORT:-19999}:19999"
      - "127.0.0.1:${WEIR_S3_API_PORT:-19990}:19990"
    environment:
      CURL_CA_BUNDLE: /etc/weir/certs/ca.crt
    healthcheck:
      <<: *healthcheck
      test: ["CMD", "curl", "-fsS", "--noproxy", "*", "https://127.0.0.1:19999/readyz"]
    # Running uploads finish before the workers stop.
    stop_grace_period: 1m
    depends_on: [worker-1, worker-2]
    volumes:
      - ./deploy/compose/weir.yaml:/etc/weir/weir.yaml:ro
      - certs-gateway:/etc/weir/certs:ro
  gateway-2:
    <<: *gateway
    hostname: gateway-2
    ports:
      - "127.0.0.1:${WEIR_HTTP_PORT_2:-20999}:19999"
      - "127.0.0.1:${WEIR_S3_API_PORT_2:-20990}:19990"

  fuse:
    <<: *weir
    profiles: [fuse, dask]
    command: ["fuse", "mount", "--foreground"]
    user: root
    environment:
      WEIR_FUSE_ALLOW_OTHER: "true"
    healthcheck:
      <<: *healthcheck
      test: ["CMD", "curl", "-fsS", "--noproxy", "*", "http://127.0.0.1:19320/readyz"]
    # Otherwise the kernel reports pid 0 for all callers outside this container.
    pid: host
    devices: [/dev/fuse]
    cap_add: [SYS_ADMIN]
    security_opt: ["apparmor:unconfined"]
    # The mount flushes its open files before the workers stop.
    stop_grace_period: 1m
    depends_on: [worker-1, worker-2]
    volumes:
      - ./deploy/compose/weir.yaml:/etc/weir/weir.yaml:ro
      - certs-mount:/etc/weir/certs:ro
      - ${WEIR_SHARED_DIR:-./shared}:/mnt:rshared
      # Short-circuit I/O needs the tiers at the same paths as in the workers.
      - memory-1:/tiers/memory-1
      - worker-1:/tiers/disk-1
      - memory-2:/tiers/memory-2
      - worker-2:/tiers/disk-2

  dask:
    profiles: [dask]
    build:
      context: deploy/compose
      dockerfile: dask.Dockerfile
      network: host
      args: [*base]
    init: true
    restart: unless-stopped
    # The owner of Weir's root directory. Unlike root, it cannot write below an absent mount.
    user: "10001:10001"
    cap_drop: [ALL]
    depends_on:
      fuse: { condition: service_healthy }
    volumes:
      # Bind the mount point's parent, so that a new mount appears here when `fuse` restarts.
      - ${WEIR_SHARED_DIR:-./shared}:/mnt:rslave

volumes:
  # The CA's key and the cluster secret. No long-running service mounts this volume.
  ca:
  certs-master-1:
  certs-master-2:
  certs-master-3:
  certs-worker-1:
  certs-worker-2:
  certs-mount:
  certs-gateway:
  certs-admin:
  # Records that the cluster exists, so that empty masters are not mistaken for a new one.
  initialized:
  master-1:
  master-2:
  master-3:
  worker-1:
  worker-2:
  # Unlike a container's /dev/shm, these can be shared. They take only the memory that is in use.
  memory-1: &memory
    driver_opts: { type: tmpfs, device: tmpfs, o: "uid=10001,gid=10001,mode=0700,nosuid,nodev" }
  memory-2: *memory
  # The root UFS, shared by all workers. In production, set master.rootUri to a bucket instead.
  root:
