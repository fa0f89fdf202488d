# Every key of the configuration with its default. A file names only what differs; a wrong key or value is refused at
# the start of a process. Each key can be set by a variable too: WEIR_WORKER_BLOCK_SIZE_BYTES=1048576.
clusterName: weir
logLevel: info # debug, info, warn, error

masters: # 1, 3, 5 or 7 to begin with; a majority of them must run; weir cluster changes them
  - { name: master-1, host: 127.0.0.1, rpcPort: 19998, raftPort: 19200 }

nats:
  urls: ["nats://127.0.0.1:4222"] # servers of one cluster; tls:// never goes without TLS
  # user: weir
  # password: …
  # nkeyFile: /etc/weir/weir.nk   # a seed, instead of user and password
  # caFile: /etc/weir/ca.pem      # who signed the servers' certificates, if not a public authority
  # certFile: /etc/weir/weir.pem  # our own, where the servers ask for one
  # keyFile: /etc/weir/weir-key.pem

master:
  dataDir: /var/lib/weir/master # journal and metadata store; each master its own
  tickMs: 20 # step of the consensus clock
  heartbeatTicks: 3
  electionTicks: 16 # shortest silence before an election: 16 × 20 ms
  retainedEntries: 50000 # log entries kept for slow followers, and
  retainedBytes: 134217728 # their bytes: whichever is less
  segmentBytes: 67108864 # size of a journal file
  reservedDiskBytes: 67108864 # writes are refused below this much free disk
  sessionTimeoutMs: 30000 # silence after which a client's leases end
  workerTimeoutMs: 10000 # silence after which a worker's copies count no more
  retiredGraceMs: 600000 # how long replaced and unlinked content stays for those who have it open; two session timeouts while tiers are crowded
  recoveryWaitMs: 120000 # longest wait of a reader for a lost file to be made again
  # How old what is known of a store may get before it is asked again, in milliseconds, where neither a path
  # (weir fs sync-interval) nor a mount (option syncIntervalMs) says otherwise. -1: as old as it likes; 0: every time.
  syncIntervalMs: 60000
  # Longest wait for that, or for checking a name before it is created or modified; then the cached state is used.
  syncWaitMs: 5000
  # A file that changes again within this time is written back once it has been quiet for as long, and after six
  # times as long at the latest. 0: every change is written back at once.
  writebackDelayMs: 5000
  rootUri: file:///var/lib/weir/root # under storage of "/"; all workers must see it
  rootOptions: {} # for s3://: endpoint, region, accessKey, secretKey, pathStyle
  jobAttempts: 3 # failures after which a lineage is given up
  recoveryTimeMaxMs: 120000 # what jobs make goes to its store where making it again would take longer
  checkpointBytesPerSecond: 67108864 # how fast, at most, what nobody asked to be there

worker:
  host: 127.0.0.1
  port: 0 # 0: the system chooses
  tiers: # fastest first; a MEM quota should leave half of its file system free
    - { medium: MEM, directories: [/dev/shm/weir], quotaBytes: 1073741824 }
    - { medium: SSD, directories: [/var/lib/weir/blocks], quotaBytes: 10737418240 }
  blockSizeBytes: 67108864 # fixed for ever when a cluster starts empty
  heartbeatMs: 1000
  shutdownTimeoutMs: 60000 # how long a stopping worker waits for write-back; remaining dirty data moves to disk
  blockLeaseMs: 30000
  diskTimeoutMs: 30000 # a tier directory is out of service while a call to its disk takes longer (a sync: ten times as long)
  scrubBytesPerSecond: 8388608 # to find damage, all copies are read once a day, no faster than this; 0: never
  jobs: true # whether lineage jobs may run here
  jobSlots: 2
  scratchDir: /var/tmp/weir
  # jobUser: nobody # by default jobs run as the worker does; with a user, and a worker that root runs, they see little of the machine
  jobPaths: [/usr, /bin, /sbin, /lib, /lib32, /lib64, /libx32, /etc, /opt] # what they see then, and cannot change
  jobNetwork: false # whether they reach the network then
  # jobPrograms: [/usr/bin/sort, /opt/tools/*] # what jobs may name; a shell or an interpreter runs all others. Default: any
  jobCgroup: /sys/fs/cgroup/weir # where jobs with limits are held to them; cgroups of version 2 alone
  # One of these has jobs run on other machines, which share scratchDir with the worker: see "Jobs on Slurm, Dask or Kubernetes" in operating.md
  # engine: { kind: slurm, options: [--partition=short] }
  # engine: { kind: dask, scheduler: "tcp://dask:8786", python: python3 }
  # engine: { kind: kubernetes, image: "debian:12", claim: weir-scratch }

client:
  operationTimeoutMs: 30000
  writeType: ASYNC_THROUGH # MUST_CACHE, ASYNC_THROUGH, CACHE_THROUGH, THROUGH: see docs/ARCHITECTURE.md
  readType: CACHE # what reads leave in the tiers: copies; or CACHE_PROMOTE: in the fastest tier; or NO_CACHE: none
  writeReplicas: 2 # copies of what is not persisted
  strictWriteReplicas: false # whether fsync and close fail at their deadline rather than end with fewer
  placement: local # workers that get what is written: here first; or room: with most of it; or hash; or turns
  shortCircuit: true # read tier files directly where the storage is proved to be shared
  reads: leader # or any: names and attributes from any master, as consistent, which spreads the load
  atime: relatime # or noatime: what is read does not move access times
  cacheEntries: 100000 # names that are remembered, and inodes with their attributes
  readAheadBytes: 134217728 # what all open files together fetch ahead of their readers

security: # the same on masters and clients, but for secretFile
  # Masters and workers only: a file of mode 0600 with the same text of at least 32 bytes on each of them.
  # secretFile: /etc/weir/secret   # without it, whoever reaches the masters is told the credentials of the stores
  permissionChecks: true # false: whoever reaches the masters is the superuser
  superusers: [0] # uids; the one that a master runs as is one too
  # supergroup: 1000   # a gid whose members are the superuser too
  groupMapping: client # or system: the masters' /etc/group; or static: as below
  groupCacheMs: 60000 # how long a master goes by what it read of /etc/group
  staticGroups: {} # uid: [gids], the first is the user's own
  squash: none # or root: uid 0 counts as nobody; or all: everybody but the superuser
  anonymousUid: 65534 # of nobody
  anonymousGid: 65534

fuse:
  mountPoint: /mnt/weir
  transport: auto # kernel (Linux, as root), native (libfuse 2), or auto: the first of them that works
  allowOther: false
  readOnly: false
  kernelCacheMs: 1000
  passthrough: auto # the kernel reads large immutable files by itself (Linux 6.9, as root); always: mutable ones too; off
  subdirectory: / # of the namespace, as the root of the mount
  rootSquash: false # root counts as security.anonymousUid on the mount
  noExec: false # no program is started from it
  source: weir # what df and mount show
  # uid and gid: to whom all files belong there, and in whose name all is asked for
  locks: cluster # flock and fcntl hold for the programs of all mounts, or with `mount` for those of this one, at no cost
