# Input for `promtool test rules`: when alerts fire, which a real cluster would take minutes to show.
rule_files: [../../../deploy/monitoring/alerts.yml]
evaluation_interval: 15s
tests:
  - name: an election is no outage, but the loss of all masters is, in that cluster only
    interval: 15s
    input_series:
      - { series: 'up{job="weir-master",cluster="a"}', values: 1x7 0x8 }
      - { series: 'weir_raft_is_leader{cluster="a"}', values: 1 0 1x5 stale }
      - { series: 'up{job="weir-master",cluster="b"}', values: 1x16 }
      - { series: 'weir_raft_is_leader{cluster="b"}', values: 1x16 }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[2m])', eval_time: 2m, exp_samples: [] }
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="WeirNoQuorum",cluster="a"}', value: 1 }]

  - name: faults fire within a minute, even if the leader changes meanwhile
    interval: 15s
    input_series:
      - { series: 'weir_raft_member_up{member="m3",instance="m1"}', values: 0 0 stale }
      - { series: 'weir_raft_member_up{member="m3",instance="m2"}', values: _ _ 0x4 }
      - { series: 'weir_cluster_problems{kind="deadMaster"}', values: 1x4 }
      - { series: 'weir_cluster_workers{state="live"}', values: 0x4 }
      - { series: 'weir_cluster_problems{kind="ufsAccessDenied"}', values: 1x4 }
      - { series: 'weir_cluster_problems{kind="fullDisk"}', values: 0x4 }
      - { series: weir_master_disk_available_bytes, values: 1x4 }
      - { series: weir_master_disk_reserved_bytes, values: 2x4 }
      - { series: weir_certificate_expiring, values: 1x4 }
      - { series: weir_certificate_expiry_timestamp_seconds, values: 3600x4 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="WeirMasterDown"}', value: 1 }
          - { labels: '{alertname="WeirNoWorkers"}', value: 1 }
          - { labels: '{alertname="WeirUfsAccessDenied"}', value: 1 }
          - { labels: '{alertname="WeirDiskFull"}', value: 1 }
          - { labels: '{alertname="WeirCertificateExpiring"}', value: 1 }

  - name: a silent master or worker is not called down or lost
    interval: 15s
    input_series:
      - { series: 'weir_raft_member_up{member="m3"}', values: 0x24 }
      - { series: 'weir_cluster_problems{kind="deadMaster"}', values: 0x24 }
      - { series: 'weir_cluster_workers{state="suspect"}', values: 1x24 }
      - { series: 'weir_cluster_workers{state="lost"}', values: 0x24 }
      - { series: 'weir_cluster_problems{kind="natsDown"}', values: 1x24 }
      - { series: weir_cpu_starved, values: 1x24 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="WeirMasterUnresponsive"}', value: 1 }
          - { labels: '{alertname="WeirWorkerSuspect"}', value: 1 }
          - { labels: '{alertname="WeirNatsDown"}', value: 1 }
          - { labels: '{alertname="WeirCpuStarved"}', value: 1 }

  - name: old changes, a refusing store and foreign data fire, also across a change of leader
    interval: 15s
    input_series:
      - { series: 'weir_cluster_writeback_oldest_age_seconds{instance="m1"}', values: 1900x9 stale }
      - { series: 'weir_cluster_writeback_oldest_age_seconds{instance="m2"}', values: _x10 2000x14 }
      - { series: 'weir_cluster_writeback_oldest_age_seconds{cluster="b"}', values: 600x24 }
      - { series: 'weir_cluster_problems{kind="ufsRefusesWrites"}', values: 1x24 }
      - { series: 'weir_cluster_problems{kind="wrongCluster"}', values: 1x24 }
      - { series: 'weir_cluster_problems{kind="unclaimedData"}', values: 1x24 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="WeirWritebackBehind"}', value: 1 }
          - { labels: '{alertname="WeirUfsRefusesWrites"}', value: 1 }
          - { labels: '{alertname="WeirWrongCluster"}', value: 1 }
          - { labels: '{alertname="WeirUnclaimedData"}', value: 1 }

  - name: pins that do not fit fire only if that lasts
    interval: 1m
    input_series:
      - { series: 'weir_cluster_problems{kind="fullCache",cluster="a"}', values: 1x16 }
      - { series: 'weir_cluster_problems{kind="fullCache",cluster="b"}', values: 0x10 1x5 }
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples: [{ labels: '{alertname="WeirCacheFull",cluster="a"}', value: 1 }]
