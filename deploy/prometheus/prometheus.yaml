# Scrapes the metrics ports of three nodes. The alerts and the dashboard assume one cluster per job.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yaml]

scrape_configs:
  - job_name: cambium
    static_configs:
      - targets: ["10.0.0.1:7805", "10.0.0.2:7805", "10.0.0.3:7805"]
