# Alert rules for Weir. Cluster-wide rules aggregate by the target label `cluster`, so that an alert
# keeps its identity when another master becomes the leader.
groups:
  - name: weir
    rules:
      - alert: WeirNoQuorum
        expr: |
          count by (cluster) (up{job="weir-master"})
          unless max by (cluster) (weir_raft_is_leader) == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No master is the leader, so files cannot be opened or changed"
          runbook: docs/operations/troubleshooting.md#masters

      - alert: WeirMasterDown
        expr: |
          min by (cluster, member) (weir_raft_member_up) == 0
          and on (cluster) weir_cluster_problems{kind="deadMaster"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Master {{ $labels.member }} does not respond, and a master is down"
          runbook: docs/operations/troubleshooting.md#masters

      - alert: WeirMasterUnresponsive
        expr: |
          min by (cluster, member) (weir_raft_member_up) == 0
          unless on (cluster) weir_cluster_problems{kind="deadMaster"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Master {{ $labels.member }} does not respond, but may still be running"
          runbook: docs/operations/troubleshooting.md#masters

      - alert: WeirMasterLagging
        expr: |
          max by (cluster, member) (weir_raft_member_lag_entries) > 10000
          and min by (cluster, member) (weir_raft_member_up) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Master {{ $labels.member }} is {{ $value }} log entries behind"
          runbook: docs/operations/troubleshooting.md#masters

      - alert: WeirFrequentElections
        expr: max by (cluster) (changes(weir_raft_term[15m])) > 5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The masters held {{ $value }} or more elections in 15 minutes"
          runbook: docs/operations/troubleshooting.md#masters

      - alert: WeirSlowJournal
        expr: histogram_quantile(0.99, rate(weir_journal_sync_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Journal syncs on {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          runbook: docs/operations/troubleshooting.md#masters

      - alert: WeirNoWorkers
        expr: max by (cluster) (weir_cluster_workers{state="live"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No worker responds, so no file can be read or written"
          runbook: docs/operations/troubleshooting.md#workers-and-disks

      - alert: WeirWorkerSuspect
        expr: max by (cluster) (weir_cluster_workers{state="suspect"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Workers that do not respond, but may still be running: {{ $value }}"
          runbook: docs/operations/troubleshooting.md#workers-and-disks

      - alert: WeirWorkerLost
        expr: max by (cluster) (weir_cluster_workers{state="lost"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Lost workers: {{ $value }}"
          runbook: docs/operations/troubleshooting.md#workers-and-disks

      - alert: WeirNatsDown
        expr: max by (cluster) (weir_cluster_problems{kind="natsDown"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A worker cannot reach its NATS server, so it serves only local clients"
          runbook: docs/operations/troubleshooting.md#workers-and-disks

      - alert: WeirCpuStarved
        expr: avg_over_time(weir_cpu_starved[5m]) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} ({{ $labels.job }}) is starved of CPU"
          runbook: docs/operations/troubleshooting.md#processes-and-credentials

      - alert: WeirLostFiles
        expr: max by (cluster) (weir_cluster_problems{kind="lostFiles"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Some files are neither on a live worker nor in the UFS"
          runbook: docs/operations/troubleshooting.md#storage-and-data

      - alert: WeirDiskFull
        expr: |
          max by (cluster) (weir_cluster_problems{kind="fullDisk"}) > 0
          or count by (cluster) (weir_master_disk_available_bytes < weir_master_disk_reserved_bytes)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A master or worker has no space for writes"
          runbook: docs/operations/troubleshooting.md#workers-and-disks

      - alert: WeirMasterDiskFillingUp
        expr: |
          predict_linear(weir_master_disk_available_bytes[6h], 24 * 3600)
          < weir_master_disk_reserved_bytes
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          runbook: docs/operations/troubleshooting.md#masters

      - alert: WeirDiskFailing
        expr: max by (cluster) (weir_cluster_problems{kind="failingDisk"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A disk of a master or worker has failed or hangs"
          runbook: docs/operations/troubleshooting.md#workers-and-disks

      - alert: WeirDamagedBlocks
        expr: increase(weir_worker_damaged_blocks_total[1h]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found corrupt blocks in the last hour"
          runbook: docs/operations/troubleshooting.md#workers-and-disks

      - alert: WeirUfsAccessDenied
        expr: max by (cluster) (weir_cluster_problems{kind="ufsAccessDenied"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A UFS rejects the credentials of its mount"
          runbook: docs/operations/troubleshooting.md#storage-and-data

      - alert: WeirUfsUnreachable
        expr: max by (cluster) (weir_cluster_problems{kind="unreachableUfs"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "A UFS does not answer"
          runbook: docs/operations/troubleshooting.md#storage-and-data

      - alert: WeirWritebackStuck
        expr: max by (cluster) (weir_cluster_problems{kind="stuckWriteback"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Changes cannot be written to a UFS"
          runbook: docs/operations/troubleshooting.md#storage-and-data

      - alert: WeirWritebackBehind
        expr: max by (cluster) (weir_cluster_writeback_oldest_age_seconds) > 1800
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A change has waited {{ $value | humanizeDuration }} for write-back"
          runbook: docs/operations/troubleshooting.md#storage-and-data

      - alert: WeirUfsRefusesWrites
        expr: max by (cluster) (weir_cluster_problems{kind="ufsRefusesWrites"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A UFS is full, or denies all write-back"
          runbook: docs/operations/troubleshooting.md#storage-and-data

      - alert: WeirWorkStuck
        expr: max by (cluster) (weir_cluster_problems{kind="stuckWork"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Lineage jobs, data jobs or replica copies are retried without progress"
          runbook: docs/operations/troubleshooting.md#storage-and-data

      - alert: WeirSpillFailing
        expr: max by (cluster) (weir_cluster_problems{kind="failingSpill"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Tiers are filling up, and data cannot be moved to the UFS"
          runbook: docs/operations/troubleshooting.md#storage-and-data

      - alert: WeirCacheFull
        expr: max by (cluster) (weir_cluster_problems{kind="fullCache"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Pinned files or minimum replicas do not fit in the cache"
          runbook: docs/operations/troubleshooting.md#workers-and-disks

      - alert: WeirConflicts
        expr: max by (cluster) (weir_cluster_problems{kind="conflicts"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Files were changed both in Weir and directly in the UFS"
          runbook: docs/operations/troubleshooting.md#storage-and-data

      - alert: WeirWrongCluster
        expr: max by (cluster) (weir_cluster_problems{kind="wrongCluster"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The masters refuse a process that belongs to another cluster or history"
          runbook: docs/operations/troubleshooting.md#masters

      - alert: WeirUnclaimedData
        expr: max by (cluster) (weir_cluster_problems{kind="unclaimedData"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A worker keeps unpersisted data that the masters do not know"
          runbook: docs/operations/troubleshooting.md#workers-and-disks

      - alert: WeirCertificateExpiring
        expr: weir_certificate_expiry_timestamp_seconds and weir_certificate_expiring == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: >-
            The {{ $labels.certificate }} certificate of {{ $labels.instance }}
            expires at {{ $value | humanizeTimestamp }}
          runbook: docs/operations/troubleshooting.md#processes-and-credentials

      - alert: WeirAuditFailing
        expr: max by (cluster) (weir_cluster_problems{kind="failingAudit"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A master or worker cannot write its audit log"
          runbook: docs/operations/troubleshooting.md#processes-and-credentials

      - alert: WeirInsecure
        expr: max by (cluster) (weir_cluster_problems{kind="insecure"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "TLS and authentication are off"
          runbook: docs/operations/troubleshooting.md#processes-and-credentials

      - alert: WeirProcessDown
        expr: up{job=~"weir-(master|worker|mount|gateway)"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }} ({{ $labels.job }})"
          runbook: docs/operations/troubleshooting.md#processes-and-credentials

      - alert: WeirProcessNotReady
        expr: weir_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} ({{ $labels.job }}) is not ready"
          runbook: docs/operations/troubleshooting.md#processes-and-credentials

      - alert: WeirMountErrors
        expr: rate(weir_fuse_errors_total{errno="EIO"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Programs get I/O errors from the mount at {{ $labels.instance }}"
          runbook: docs/operations/troubleshooting.md#processes-and-credentials

      - alert: WeirGatewayErrors
        expr: |
          sum by (cluster, instance) (rate(weir_http_responses_total{code=~"5..", code!="501"}[5m]))
          / sum by (cluster, instance) (rate(weir_http_responses_total[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of its requests"
          runbook: docs/operations/troubleshooting.md#processes-and-credentials
