# An example configuration of Prometheus. Use one job for each cluster.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: holdfast
    authorization:
      credentials_file: metrics.token
    static_configs:
      - targets: ["meta-1:9400", "meta-2:9400", "meta-3:9400"]
      - targets: ["data-1:9401", "data-2:9401", "data-3:9401"]
      - targets: ["gateway-1:9402"]
