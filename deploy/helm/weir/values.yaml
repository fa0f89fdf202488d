# docs/operations/kubernetes.md explains how to install and operate this chart.

image:
  repository: weir
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

# The forward proxy of masters and workers; see docs/operations/proxy.md.
proxy:
  # For https and for http servers, such as http://proxy.example.com:3128.
  httpsProxy: ""
  httpProxy: ""
  # Names, domains and CIDR ranges to contact directly, besides .svc and clusterDomain.
  noProxy: []
  # Instead of URLs with credentials: a Secret with the keys HTTPS_PROXY, HTTP_PROXY or both.
  existingSecret: ""
  # A ConfigMap whose key ca.crt has the CA of a proxy that inspects TLS.
  caConfigMap: ""

# Any ids work, but keep them after the first install: the uid owns the files on the volumes.
# They are ignored on OpenShift, which assigns its own.
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001

cluster:
  # Installs masters, workers and gateways.
  enabled: true
  # Creates the cluster at the first installation, and records that in the ConfigMap NAME-initialized.
  # Set it to false if you install in order to restore a backup.
  initialize: true
  # With OnDelete, an upgrade replaces no master or worker pod until you delete it.
  updateStrategy: RollingUpdate
  # The minimum age of a ready pod, and so the pause between two pods in an upgrade or a drain. A
  # replaced pod has a new IP address, so this must cover the time for which DNS answers are cached.
  minReadySeconds: 30

# The UFS that a new cluster mounts at "/". It cannot be changed later, so there is no default:
# set `uri`, or the volume's existingClaim, storageClass or accessMode.
root:
  # s3://bucket/prefix, gs://bucket/prefix or az://container/prefix. If empty, the root is `volume`.
  uri: ""
  # Mount options that are not secret, such as endpoint and region.
  options: {}
  # Instead of `options`: a Secret whose key `options` has all options as a JSON object.
  optionsSecret: ""
  # A volume that all workers share. Uninstalling keeps it.
  volume:
    existingClaim: ""
    size: 100Gi
    # Here and below, "" selects the default class.
    storageClass: ""
    # Default: ReadWriteMany. ReadWriteOnce, for a trial, puts all workers on one node.
    accessMode: ""

# Additional weir.yaml settings; see docs/reference/configuration.md.
config: {}

# master, worker, gateway and cli also accept nodeSelector, tolerations, affinity,
# topologySpreadConstraints, priorityClassName, podLabels, podAnnotations, env, envFrom,
# extraVolumes and extraVolumeMounts.
master:
  replicas: 3
  # Confirms a change of `replicas`, which needs manual steps.
  allowResize: false
  # Stops all masters but keeps their pods, so that you can restore a backup or inspect a journal.
  maintenance: false
  # Keeps the pods on different nodes: `preferred` or `required`.
  antiAffinity: preferred
  storage:
    size: 20Gi
    storageClass: ""
  resources:
    requests: { cpu: 100m, memory: 512Mi }

worker:
  replicas: 2
  # Confirms that the workers which a lower `replicas` removes have been drained.
  allowScaleDown: false
  antiAffinity: preferred
  # Gives each worker the zone in its node's label topology.kubernetes.io/zone. A starting pod then
  # needs to reach the Kubernetes API. To keep reads within a zone, set config.worker.cachePerZone.
  zoneFromNode: true
  # Each worker runs its own NATS server. For clients that cannot reach the workers, name one that
  # you run instead: { name: NAME, url: nats://HOST:PORT }.
  sharedNats: {}
  # The capacity of the memory tier, which counts as the pod's memory.
  memory:
    enabled: true
    size: 1Gi
  # The disk tier, at least twice memory.size. Up to four fifths of it hold cached data. The rest
  # leaves room to save the memory tier when the pod stops.
  storage:
    size: 50Gi
    storageClass: ""
    medium: SSD
  # Slower disk tiers, each with the same keys as `storage`.
  extraTiers: []
  # The memory request defaults to 1.25 × memory.size + 640Mi, which includes the worker's NATS
  # server. A limit must also exceed 2 × memory.size. The worker's own memory limit follows it.
  resources:
    requests: { cpu: 100m }
  # Time to move dirty data from memory to disk, in addition to config.worker.shutdownTimeoutMs.
  shutdownGraceSeconds: 120
  serviceAccount:
    # For a cloud's workload identity, such as eks.amazonaws.com/role-arn.
    annotations: {}

gateway:
  # 0 turns off the REST API, the S3 API and the dashboard.
  replicas: 2
  antiAffinity: preferred
  service:
    type: ClusterIP
    annotations: {}
  # A kubernetes.io/tls Secret to serve instead of the certificate from the cluster's CA.
  tlsSecret: ""
  # Under load, a gateway runs a process per core and per 768Mi of its limits, or else of the node,
  # and at most 16. Set limits here, or config.gateway.processes.
  resources:
    requests: { cpu: 50m, memory: 256Mi }

# An idle pod with the admin's credentials: kubectl exec deploy/RELEASE-cli -- weir status
cli:
  enabled: true
  resources:
    requests: { cpu: 10m, memory: 64Mi }

# See docs/operations/kubernetes.md#credentials.
credentials:
  # Creates and renews the Secrets. If false, you supply all of them.
  generate: true
  # A Secret with the files of `weir cert init`, to use instead of a generated CA.
  existingCaSecret: ""
  # The first run after half of this time renews a certificate.
  lifetimeDays: 365
  schedule: "17 3 * * *"
  # Additional names and addresses in the gateways' certificate.
  gatewayHosts: []
  resources:
    requests: { cpu: 10m, memory: 128Mi }

# Metadata backups. Like `operator`, it also accepts nodeSelector and tolerations.
backup:
  # A cron expression in UTC, such as "0 2 * * *". Default: no backups.
  schedule: ""
  # The number of backups to keep. The volume needs space for one more.
  keep: 7
  timeoutSeconds: 3600
  # Uninstalling keeps this volume.
  volume:
    existingClaim: ""
    size: 20Gi
    storageClass: ""
  resources:
    requests: { cpu: 10m, memory: 128Mi }

# See docs/guides/kubernetes-volumes.md#datasets. Removing an entry suspends the Datasets that need it.
datasets:
  # The other namespaces that may have Datasets. Each has its own five lists, as described below,
  # and inherits nothing.
  #   team:
  #     allowedUris: ["s3://photos"]
  #     allowWorkerIdentity: false # lets Datasets without credentials use the workers' identity
  #     allowAsOf: false # lets those Datasets read old versions too
  #     allowPrivateFiles: false # lets those, and file:// ones, be data sets, which read all files
  #     allowShared: false
  #     allowPin: false
  #     allowedCache: 1Ti # limits its Datasets together, which may pin and reserve space within it
  #     allowedShares: 20 # how many of its Datasets may have a cacheShare
  namespaces: {}
  # The remaining lists apply to the cluster's own namespace, which may use the workers' identity.
  # The storage that Datasets may mount, with everything below it. `s3://` allows all buckets.
  allowedUris: []
  # The servers besides AWS, Google and Hugging Face that Datasets may use, such as http://minio:9000.
  # For an Azure account, write https://ACCOUNT.blob.core.windows.net. They can receive the workers'
  # AWS and Azure credentials.
  allowedEndpoints: []
  # The "UID:GID" pairs that a Dataset may have as its owner. Its token can use all files of these ids.
  allowedOwners: ["20000:20000"]
  # The names that a WebHDFS Dataset may give as its `user` option.
  allowedHdfsUsers: []
  # The IAM roles that Datasets may assume. A Dataset's options must equal one entry, which also
  # names any endpoint, stsEndpoint and sqsQueueUrl: allowedEndpoints does not apply to a role.
  #   - { roleArn: "arn:aws:iam::111122223333:role/photos", externalId: team-7f3a }
  allowedRoles: []

# Lineage jobs; see docs/operations/jobs.md.
jobs:
  # `local` runs a job in the worker's container, and `kubernetes` in a pod of its own. The other
  # keys apply to `kubernetes`.
  engine: local
  # The image with the jobs' programs. Default: Weir's image.
  image: ""
  # Other images that a job may choose with --image, or patterns such as example.com/ml/*.
  images: []
  # A volume for the files of running jobs, which workers and jobs share. Choose it like
  # root.volume. ReadWriteOnce works only if Kubernetes has one node.
  volume:
    existingClaim: ""
    size: 50Gi
    storageClass: ""
    accessMode: ""
  # NetworkPolicy egress rules. By default, a job has no network.
  egress: []

networkPolicy:
  # Closes the Raft port to all but the masters.
  enabled: true
  # NetworkPolicy peers that may reach the other ports, besides this release. Default: everyone.
  # Include the namespace of the CSI driver and the operator.
  clients: []

csi:
  # Installs the CSI driver. A Kubernetes cluster needs only one.
  enabled: false
  driverName: csi.weir.io
  # kubelet's --root-dir.
  kubeletDir: /var/lib/kubelet
  # Lets pods declare volumes without a PersistentVolume. Changing it requires a reinstall.
  inlineVolumes: true
  # Lets mounts read cached data directly from a worker on the same node.
  shortCircuit: true
  # How many mount pods the volumes of one namespace may have on one node.
  maxMountsPerNamespace: 20
  # With this class, kubelet never evicts a mount pod, and stops it last at shutdown.
  priorityClassName: system-node-critical
  nodeSelector:
    kubernetes.io/os: linux
  resources:
    requests: { cpu: 10m, memory: 128Mi }
  mount:
    # Mount pods bypass the scheduler. On a full node, kubelet evicts other pods to meet a request.
    # A mount's own memory limit is three quarters of the pod's.
    resources:
      requests: { memory: "0" }
      limits: { memory: 4Gi }
    # Settings for all mounts, as WEIR_* variables. They override a volume's options.
    env: []

# The operator manages WeirCluster and Dataset resources, and provisions volumes for StorageClasses.
operator:
  enabled: false
  # The namespaces whose clusters it serves. Default: all.
  namespaces: []
  # With `namespaces`: further namespaces that have only Datasets. They must exist. The operator may
  # get Secrets by name there, and create and delete claims.
  datasetNamespaces: []
  # Labels nodes by the Datasets that they cache, and makes pods prefer those nodes.
  locality: true
  resources:
    requests: { cpu: 20m, memory: 256Mi }
