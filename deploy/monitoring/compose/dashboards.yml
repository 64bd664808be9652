# The folder from which the service `grafana` in compose.yaml loads the dashboard.
apiVersion: 1
providers:
  - name: DynaKV
    type: file
    options:
      path: /etc/dynakv
