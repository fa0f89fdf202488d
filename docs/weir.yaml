# All configuration keys with their defaults. Commented-out keys are optional and show examples.
# Your own file needs only the keys that differ. Invalid keys and values are rejected at start-up.
# Environment variables override the file, for example WEIR_WORKER_BLOCK_SIZE_BYTES=1048576.

# Name of the cluster. Use the same name on all masters, workers and clients.
clusterName: weir
# Minimum severity of log messages. One of debug, info, warn, error.
logLevel: info
# Memory limit of each process, without a worker's tiers. Default: an eighth of the memory.
# memoryLimitBytes: 2GiB

# Addresses of the masters. A new cluster needs 1, 3, 5 or 7, and a majority must be running. Use
# `weir cluster` to change the members later.
masters:
  - { name: master-1, host: 127.0.0.1, rpcPort: 19998, raftPort: 19200 }

# Settings for masters, which store and replicate the metadata.
master:
  # Directory for the journal and metastore. Each master needs its own.
  dataDir: /var/lib/weir/master
  # Unit of Raft's timers. The election timeout is 16 to 32 ticks. Raise it on a slow network.
  tickMs: 20ms
  # Maximum number of ticks by which recent delays, as on a busy machine, extend the election
  # timeout. 0 keeps the timeout fixed.
  electionGraceTicks: 144
  # Maximum size of the log entries kept for slow followers, in memory and on disk.
  # retainedBytes: 128MiB
  # Memory for cached metadata. LevelDB's block cache takes up to half as much again.
  # cacheBytes: 128MiB
  # Metadata writes fail with `DiskFull` when free disk space is below this.
  reservedDiskBytes: 64MiB
  # Time after which an unresponsive client loses its leases and locks.
  sessionTimeoutMs: 30s
  # Time without heartbeats after which a worker is suspect: others take over its uploads and copy
  # its unpersisted data, but its jobs go on. At least 2 s.
  workerSuspectMs: 30s
  # Time that a worker whose process has exited gets to return before it counts as lost.
  workerRestartMs: 10s
  # Time without heartbeats after which a worker, its jobs and its replicas count as lost, even if
  # it may still be running. Only then do others take over its share of the cache.
  # At least 2 s.
  workerTimeoutMs: 10min
  # How long deleted or overwritten content stays readable through open files. Limited to 2 ×
  # `sessionTimeoutMs` while tiers are nearly full.
  retiredGraceMs: 10min
  # Maximum time that a read waits for a lost file to be recomputed.
  recoveryWaitMs: 2min
  # Maximum age of cached UFS metadata. -1 never refreshes it, and 0 refreshes it on every access.
  # The path policy `sync-interval` and the mount option `syncIntervalMs` override this.
  syncIntervalMs: 1min
  # Give readers expired metadata, and so possibly an old version of a file, while the UFS fails or
  # takes longer than `syncWaitMs`. By default they wait for the UFS.
  serveStaleMetadata: false
  # Maximum wait for the UFS in the check before a change, and for readers with `serveStaleMetadata`.
  # Without that setting, a change that keeps content gets at least 15 s.
  syncWaitMs: 5s
  # Age at which Weir deletes unused hidden files in a UFS. It must exceed the longest pause in the
  # write-back of any other cluster or overlapping mount that writes there.
  leftoverAgeMs: 7d
  # Delays write-back of a file that keeps changing until it has been idle this long, but by at most
  # six times this value. 0 writes every change back at once.
  writebackDelayMs: 5s
  # UFS that a new cluster mounts at "/". All workers must be able to reach it.
  rootUri: file:///var/lib/weir/root
  # Root UFS options. For S3: endpoint, region, accessKey, secretKey, pathStyle.
  rootOptions: {}
  # Consecutive failed attempts after which a job's lineage is marked failed.
  jobAttempts: 3
  # Target for the time to recompute a lost job output, estimated from past runs. Files are
  # checkpointed to the UFS to meet it. Keep it at or below `recoveryWaitMs`.
  recoveryTimeMaxMs: 2min
  # Rate limit for automatic checkpoints of job outputs to the UFS.
  checkpointBytesPerSecond: 64MiB

# Settings for workers, which cache blocks, access the UFS and run lineage jobs.
worker:
  # Host name or IP address at which other processes reach this worker.
  host: 127.0.0.1
  # In a container, the name of the machine. Replicas go to different machines if possible.
  # machine: node-1
  # An availability zone or a rack. Replicas of unpersisted data go to different zones if possible.
  # zone: eu-west-1a
  # Gives each zone its own copy of cached data, so that reads stay in the reader's zone. Set it on
  # all workers.
  cachePerZone: false
  # TCP port for control requests. 0 selects a free port.
  port: 0
  # The NATS server that carries block data to and from this worker.
  nats:
    # TCP port of the server that the worker starts, on `worker.host`. 0 selects a free port.
    port: 0
    # Address at which clients and other workers reach the server. Default: where it listens.
    # url: nats://10.0.0.1:4222
    # Makes the worker use the server at `url` instead of starting one: a sidecar, or a server that
    # several workers share. Give the same name to `weir cert nats-config --name`.
    # externalName: nats-1
  # Cache tiers, fastest first.
  tiers:
    - { medium: MEM, directories: [/dev/shm/weir], quotaBytes: 1GiB }
    - { medium: SSD, directories: [/var/lib/weir/blocks], quotaBytes: 10GiB }
  # Directories that `file://` mounts may use, in addition to `master.rootUri`.
  localRoots: []
  # Host paths that no `file://` mount or sandboxed job can see. This file, its credentials, tiers
  # and state directories are always hidden, as are /etc/weir, /proc and /sys.
  hiddenPaths: []
  # Block size. It cannot be changed after the cluster's first start.
  blockSizeBytes: 64MiB
  # How long a stopping worker waits for write-back. Remaining dirty data moves to disk.
  shutdownTimeoutMs: 1min
  # A tier directory is out of service while a disk call takes longer than this. An fsync may take
  # ten times as long.
  diskTimeoutMs: 30s
  # Rate limit for the daily checksum scan of all replicas. 0 disables it.
  scrubBytesPerSecond: 8MiB
  # Whether this worker runs lineage jobs.
  jobs: true
  # Maximum number of concurrent jobs on this worker.
  jobSlots: 2
  # Directory for the temporary files of jobs.
  scratchDir: /var/tmp/weir
  # User name or uid that admins' jobs run as, in the sandbox. By default they run as the worker,
  # unsandboxed. Other jobs always run in the sandbox, as the user who recorded them.
  # jobUser: nobody
  # Directories that sandboxed jobs can read but not modify.
  jobPaths: [/usr, /bin, /sbin, /lib, /lib32, /lib64, /libx32, /etc, /opt]
  # Whether sandboxed jobs can access the network.
  jobNetwork: false
  # Programs that jobs may run, as absolute paths or glob patterns. Allowing a shell or an
  # interpreter allows everything. Default: any program.
  # jobPrograms: [/usr/bin/sort, /opt/tools/*]
  # Parent cgroup (v2) for jobs with resource limits. Created if permitted.
  jobCgroup: /sys/fs/cgroup/weir
  # The GPUs that this worker assigns to jobs, each with its `id` for CUDA_VISIBLE_DEVICES and its
  # `device` node. Default: the NVIDIA GPUs that the worker can use.
  # jobGpus: [{ id: GPU-8932f937-d72c-4106-c12f-20bd9faed9f6, device: /dev/nvidia0 }]
  # Other device nodes that a sandboxed job with GPUs gets, if they exist.
  jobGpuControlDevices: [/dev/nvidiactl, /dev/nvidia-uvm, /dev/nvidia-uvm-tools]
  # Runs jobs on Slurm, Dask or Kubernetes nodes that share `scratchDir` with the worker. By default
  # the worker runs jobs itself.
  # engine: { kind: slurm, options: [--partition=short] }
  # engine: { kind: dask, scheduler: "tcp://dask:8786", python: python3 }
  # engine: { kind: kubernetes, image: "debian:12", claim: weir-scratch }

# Settings for the SDK, the CLI and FUSE mounts.
client:
  # Timeout of one operation, including retries.
  operationTimeoutMs: 30s
  # How long a call waits while the leader, NATS or a worker that it needs does not respond. If only
  # `operationTimeoutMs` is set, that value applies here too.
  outageTimeoutMs: 5min
  # Write type for new files, unless the caller or a path policy sets one. `MUST_CACHE` only caches,
  # `ASYNC_THROUGH` persists in the background, `CACHE_THROUGH` persists before close returns, and
  # `THROUGH` does so without keeping the data cached.
  writeType: ASYNC_THROUGH
  # Default read type. `CACHE` caches the data on a worker, `CACHE_PROMOTE` also moves it to the
  # fastest tier, and `NO_CACHE` caches nothing.
  readType: CACHE
  # Number of replicas of unpersisted data, if there are enough workers.
  writeReplicas: 2
  # Makes fsync and close time out rather than succeed with fewer replicas.
  strictWriteReplicas: false
  # Selects workers for writes. `local` prefers a co-located worker, `space` the most free space,
  # `hash` a capacity-weighted hash of the file, and `round-robin` rotates. Additional replicas go
  # to other machines if possible.
  placement: local
  # The zone to read in, with `worker.cachePerZone`. Default: that of a local worker.
  # zone: eu-west-1a
  # In a container, the `worker.machine` of the worker on this machine. Default: the host name.
  # machine: node-1
  # Reads and writes a co-located worker's block files directly.
  shortCircuit: true
  # Masters that serve metadata reads. `any` spreads load and is equally consistent.
  reads: any
  # Whether reads update access times, as with the mount(8) options of these names.
  atime: relatime
  # Maximum number of names, and of inodes, in the client's metadata cache.
  # cacheEntries: 100000

# Authentication and access control.
security:
  # Turns off TLS and authentication. Anyone who can reach a port then has full access.
  insecure: false
  # Directory with `ca.crt`, this process's `ROLE.pem` and, on servers, `secret`.
  certsDir: /etc/weir/certs
  # PEM file of the trusted CAs. Default: `ca.crt` in `certsDir`.
  # caFile: /etc/weir/tls/ca.crt
  # PEM certificate of this process. Default: `ROLE.pem` in `certsDir`.
  # certFile: /etc/weir/tls/tls.crt
  # PEM private key, if it is not in the certificate's file.
  # keyFile: /etc/weir/tls/tls.key
  # A user's token, usually given as `WEIR_TOKEN`. Clients prefer it to a certificate.
  # token: …
  # File that holds a user's token. A running client picks up a replacement.
  # tokenFile: /home/ann/.weir-token
  # File with the secret of masters and workers. Default: `secret` in `certsDir`.
  # secretFile: /etc/weir/secret
  # The audit log of masters and workers, which records administration and denials.
  audit: { enabled: true, fileOperations: false, fileBytes: 16MiB, rotatedFiles: 4 }
  # Lifetime of block access tokens. Server clocks must differ by less than half of it.
  blockTokenLifetimeMs: 5min
  # Uids that bypass file permissions on trusted mounts. They are not admins.
  superusers: [0]
  # Gid of a group whose members are superusers on trusted mounts.
  # supergroup: 1000
  # Source of group memberships on trusted mounts: the client, the master's /etc/group (`system`),
  # or `staticGroups` (`static`).
  groupMapping: client
  # Maps each uid to its gids, with the primary group first.
  staticGroups: {}
  # Callers on trusted mounts who become anonymous: none, uid 0, or all but superusers.
  squash: none
  # Uid of the anonymous user.
  anonymousUid: 65534
  # Gid of the anonymous user.
  anonymousGid: 65534

# Settings for FUSE mounts.
fuse:
  # Empty directory to mount on. It is created if missing.
  mountPoint: /mnt/weir
  # `kernel` uses /dev/fuse directly, and requires root or fusermount. `native` uses libfuse 2.
  # `auto` tries them in that order.
  transport: auto
  # Lets users other than the one who mounted access the mount.
  allowOther: false
  # Mounts read-only.
  readOnly: false
  # How long the kernel caches file names and directory attributes.
  kernelCacheMs: 1s
  # Lets the kernel read locally cached files directly (requires root and Linux 6.9). `auto` covers
  # only read-only UFS mounts and immutable paths. `always` covers all files, but an open reader
  # then misses later writes.
  passthrough: auto
  # Weir directory to use as the mount's root. Nothing outside it is reachable.
  subdirectory: /
  # Treats root as `security.anonymousUid` on this mount, as in exports(5).
  rootSquash: false
  # Forbids executing programs from the mount.
  noExec: false
  # Shows this uid as the owner of all files, and runs all calls as this user.
  # uid: 1000
  # Shows this gid as the group of all files, and runs all calls with this group.
  # gid: 1000
  # Scope of flock and fcntl locks: all mounts (`cluster`), or only this one (`mount`), which is
  # faster. The native transport always uses `mount`.
  locks: cluster
