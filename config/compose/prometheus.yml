# Prometheus for compose.yaml.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [/etc/prometheus/alerts.yml]

scrape_configs:
  - job_name: dynamo
    static_configs:
      - targets: ["n1:8098", "n2:8098", "n3:8098"]
