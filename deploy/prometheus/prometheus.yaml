# Scrapes three nodes that use TLS. The alerts and the dashboard assume one cluster per job.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yaml]

scrape_configs:
  - job_name: cambium
    scheme: https
    # kvctl cert create-client prometheus --role monitor --ca-dir certs
    tls_config:
      ca_file: /etc/cambium/ca.crt
      cert_file: /etc/cambium/client-prometheus.crt
      key_file: /etc/cambium/client-prometheus.key
    static_configs:
      - targets: ["10.0.0.1:7801", "10.0.0.2:7801", "10.0.0.3:7801"]
