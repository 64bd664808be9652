# A Prometheus configuration that scrapes `dynakv demo --secure` and evaluates the alert rules. It
# needs the files ca.crt and prometheus.password next to it; see docs/operations/monitoring.md.
#
# For a real cluster, list the HTTP address of every node. Use one job for each cluster, because the
# rules and the dashboard treat all targets of a job as one cluster. The name of the job must start
# with "dynakv". If a target is a host name that the node does not know as its own, add it to the
# node's setting `http.allowed_hosts`.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: dynakv
    # Remove these three settings for a cluster without TLS and authentication.
    scheme: https
    tls_config:
      ca_file: ca.crt
    basic_auth:
      username: prometheus # A user with the permission `monitor`.
      password_file: prometheus.password
    static_configs:
      - targets: ["127.0.0.1:8081", "127.0.0.1:8082", "127.0.0.1:8083"]
