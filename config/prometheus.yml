# Prometheus for the three secured nodes of docs/operate/deployment.md. Scrape each node directly,
# not through the load balancer. Paths are relative to this file.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # The alerting rules and the dashboard expect this job name and a single cluster.
  - job_name: dynamo
    scheme: https
    tls_config:
      ca_file: dynamo-ca.pem
    basic_auth:
      username: prometheus
      password_file: dynamo-password
    static_configs:
      - targets: ["10.0.0.1:8098", "10.0.0.2:8098", "10.0.0.3:8098"]

  # The node exporter on the machine that runs the nightly dump. The DynamoDumpOverdue alert
  # expects this job name.
  - job_name: dynamo-dump
    params:
      "collect[]": [textfile]
    static_configs:
      - targets: ["localhost:9100"]
