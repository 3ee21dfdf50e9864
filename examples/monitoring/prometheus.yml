# prometheus --config.file examples/monitoring/prometheus.yml
rule_files:
  - alerts.yml

scrape_configs:
  - job_name: echomq
    scrape_interval: 15s
    static_configs:
      - targets: ["127.0.0.1:8378"]
