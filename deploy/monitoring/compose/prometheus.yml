# The configuration of the service `prometheus` in compose.yaml.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: dynakv
    scheme: https
    tls_config:
      ca_file: /run/dynakv/ca.crt
    basic_auth:
      username: prometheus
      password_file: /run/dynakv/prometheus.password
    static_configs:
      - targets: ["n1:8081", "n2:8082", "n3:8083"]
