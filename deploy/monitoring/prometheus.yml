# Scrapes the cluster of `weir start`. For other clusters, see docs/operations/monitoring.md.
# The alerts and the Grafana dashboard rely on these job names and on the label `cluster`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: weir-master
    static_configs:
      - targets: ["127.0.0.1:19300", "127.0.0.1:19301", "127.0.0.1:19302"]
        labels: { cluster: weir }
  - job_name: weir-worker
    static_configs:
      - targets: ["127.0.0.1:19310", "127.0.0.1:19311"]
        labels: { cluster: weir }
  - job_name: weir-mount
    static_configs:
      - targets: ["127.0.0.1:19320"]
        labels: { cluster: weir }
  - job_name: weir-gateway
    static_configs:
      - targets: ["127.0.0.1:19999"]
        labels: { cluster: weir }
