# Replaces prometheus.yml if the cluster runs with deploy/compose.tls.yml.
global:
  scrape_interval: 5s
  scrape_timeout: 4s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: highwater-brokers
    scheme: https
    tls_config: {ca_file: /certificates/cluster-ca.pem}
    authorization: {credentials_file: /certificates/metrics.token}
    static_configs:
      - targets: ["broker-1:9644", "broker-2:9644", "broker-3:9644"]
  - job_name: highwater-controllers
    scheme: https
    tls_config: {ca_file: /certificates/cluster-ca.pem}
    authorization: {credentials_file: /certificates/metrics.token}
    static_configs:
      - targets: ["controller-1:9644", "controller-2:9644", "controller-3:9644"]
