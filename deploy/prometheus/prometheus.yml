# Scrapes the nodes of docker-compose.yml: `docker-compose --profile observability up -d`, then http://127.0.0.1:9090.
global:
  scrape_interval: 5s
  scrape_timeout: 4s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: highwater-brokers
    static_configs:
      - targets: ["broker-1:9644", "broker-2:9644", "broker-3:9644"]
  - job_name: highwater-controllers
    static_configs:
      - targets: ["controller-1:9644", "controller-2:9644", "controller-3:9644"]
