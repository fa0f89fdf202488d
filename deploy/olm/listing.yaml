# The OperatorHub listing. scripts/olm-bundle.ts takes everything else from the chart.
annotations:
  capabilities: Full Lifecycle
  categories: Storage,Big Data
  operatorframework.io/suggested-namespace: weir-system
spec:
  displayName: Weir
  maturity: alpha
  provider: { name: Weir }
  description: |
    Weir presents buckets and directories as one POSIX file system, and caches their data on the
    nodes that use it.

    - A **WeirCluster** runs masters, workers and gateways, with rolling upgrades and backups.
      Create it in any namespace except the operator's.
    - A **Dataset** turns a bucket into a cached claim, and makes pods prefer the caching nodes.
    - A **StorageClass** with the provisioner `csi.weir.io` gives each claim a directory with a quota.

    ## Before you use volumes

    Pods mount volumes through Weir's CSI driver, which is privileged and is not part of this
    bundle. Install Weir's Helm chart with `--set cluster.enabled=false,csi.enabled=true`.
examples:
  - apiVersion: weir.io/v1alpha1
    kind: WeirCluster
    metadata: { name: weir }
    spec:
      root: { volume: { accessMode: ReadWriteMany } }
      datasets: { allowedUris: ["s3://photos"] }
  - apiVersion: weir.io/v1alpha1
    kind: Dataset
    metadata: { name: photos }
    spec: { cluster: weir, uri: "s3://photos" }
