# A three-node cluster on one machine, with TLS, authentication, audit logs and encryption at rest:
#
#     docker compose -f deploy/compose.yaml up --build --wait
#     export DYNAKV_ENDPOINTS=127.0.0.1:50051,127.0.0.1:50052,127.0.0.1:50053
#     docker compose -f deploy/compose.yaml cp n1:/run/dynakv/ca.crt .
#     docker compose -f deploy/compose.yaml cp n1:/run/dynakv/admin.password .
#     export DYNAKV_CA_FILE=ca.crt DYNAKV_USER=admin DYNAKV_PASSWORD_FILE=admin.password
#     curl --cacert ca.crt https://localhost:8081/health
#     REDISCLI_AUTH=$(cat admin.password) redis-cli --tls --cacert ca.crt --user admin ping
#
# Add `--profile monitoring` before `up` for Prometheus (port 9090) and Grafana (port 3000).
#
# The member list is used only for the first start, and must be the same on all nodes. To add nodes
# later, see docs/operations/docker.md.
#
# Each node advertises the ports that are published on the host. A client in another container
# cannot use those, so give it all three endpoints: n1:50051,n2:50052,n3:50053. See docs/operations/networking.md.

name: dynakv

x-environment: &environment
  DYNAKV__CLUSTER__MEMBERS: n1=n1:50151,n2=n2:50151,n3=n3:50151
  DYNAKV__TLS__CERTS_DIR: /run/dynakv
  DYNAKV__AUTH__ENABLED: "true"
  DYNAKV__AUTH__ADMIN_PASSWORD_FILE: /run/dynakv/admin.password
  DYNAKV__AUDIT__FILE: /var/log/dynakv/audit.jsonl
  # The key has another volume than the data. Keep a copy, because the data is lost without it.
  DYNAKV__ENCRYPTION__MASTER_KEY_FILE: /run/dynakv/master.key

x-image: &image
  image: dynakv:latest
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  read_only: true
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true

x-node: &node
  <<: *image
  depends_on:
    setup:
      condition: service_completed_successfully
  # Nodes exit with code 0 when the host shuts down, so "on-failure" would not restart them at boot.
  restart: unless-stopped
  stop_grace_period: 30s
  ulimits:
    nofile: 65536
  healthcheck:
    test: ["CMD", "python", "/opt/dynakv/healthcheck.py"]
    interval: 5s
    timeout: 4s
    start_period: 20s
    retries: 3

x-monitoring: &monitoring
  profiles: [monitoring]
  restart: unless-stopped
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true

services:
  # This service creates the certificates and secrets, and exits. No node can read the CA's key or
  # the key of another node.
  setup:
    <<: *image
    entrypoint: ["sh", "/opt/dynakv/create-secrets.sh"]
    command: ["/secrets", "10001", "n1", "n2", "n3"]
    # New volumes belong to root, which hands the files over to the nodes' user.
    user: "0:0"
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER]
    network_mode: none
    healthcheck:
      disable: true
    volumes:
      - ca:/secrets/ca
      - n1-secrets:/secrets/n1
      - n2-secrets:/secrets/n2
      - n3-secrets:/secrets/n3
  n1:
    <<: *node
    hostname: n1
    environment:
      <<: *environment
      DYNAKV__NODE__ID: n1
      DYNAKV__LISTEN__CLIENT: 0.0.0.0:50051
      DYNAKV__LISTEN__HTTP: 0.0.0.0:8081
      DYNAKV__LISTEN__REDIS: 0.0.0.0:6379
      DYNAKV__LISTEN__ADVERTISE_CLIENT: 127.0.0.1:50051
      DYNAKV__LISTEN__ADVERTISE_HTTP: 127.0.0.1:8081
      DYNAKV__LISTEN__ADVERTISE_REDIS: 127.0.0.1:6379
    ports:
      - 127.0.0.1:50051:50051
      - 127.0.0.1:8081:8081
      - 127.0.0.1:6379:6379
    volumes:
      - n1:/var/lib/dynakv
      - n1-audit:/var/log/dynakv
      - n1-secrets:/run/dynakv:ro
  n2:
    <<: *node
    hostname: n2
    environment:
      <<: *environment
      DYNAKV__NODE__ID: n2
      DYNAKV__LISTEN__CLIENT: 0.0.0.0:50052
      DYNAKV__LISTEN__HTTP: 0.0.0.0:8082
      DYNAKV__LISTEN__REDIS: 0.0.0.0:6380
      DYNAKV__LISTEN__ADVERTISE_CLIENT: 127.0.0.1:50052
      DYNAKV__LISTEN__ADVERTISE_HTTP: 127.0.0.1:8082
      DYNAKV__LISTEN__ADVERTISE_REDIS: 127.0.0.1:6380
    ports:
      - 127.0.0.1:50052:50052
      - 127.0.0.1:8082:8082
      - 127.0.0.1:6380:6380
    volumes:
      - n2:/var/lib/dynakv
      - n2-audit:/var/log/dynakv
      - n2-secrets:/run/dynakv:ro
  n3:
    <<: *node
    hostname: n3
    environment:
      <<: *environment
      DYNAKV__NODE__ID: n3
      DYNAKV__LISTEN__CLIENT: 0.0.0.0:50053
      DYNAKV__LISTEN__HTTP: 0.0.0.0:8083
      DYNAKV__LISTEN__REDIS: 0.0.0.0:6381
      DYNAKV__LISTEN__ADVERTISE_CLIENT: 127.0.0.1:50053
      DYNAKV__LISTEN__ADVERTISE_HTTP: 127.0.0.1:8083
      DYNAKV__LISTEN__ADVERTISE_REDIS: 127.0.0.1:6381
    ports:
      - 127.0.0.1:50053:50053
      - 127.0.0.1:8083:8083
      - 127.0.0.1:6381:6381
    volumes:
      - n3:/var/lib/dynakv
      - n3-audit:/var/log/dynakv
      - n3-secrets:/run/dynakv:ro

  # This service creates the user that Prometheus logs in as, and exits.
  monitoring-setup:
    <<: *image
    profiles: [monitoring]
    entrypoint: ["sh", "/opt/dynakv/create-monitoring-user.sh"]
    command: ["/secrets", "65534"] # The Prometheus image runs with this user ID.
    user: "0:0"
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER]
    depends_on:
      n1: {condition: service_healthy}
      n2: {condition: service_healthy}
      n3: {condition: service_healthy}
    environment:
      DYNAKV_ENDPOINTS: n1:50051,n2:50052,n3:50053
      DYNAKV_CA_FILE: /run/dynakv/ca.crt
      DYNAKV_USER: admin
      DYNAKV_PASSWORD_FILE: /run/dynakv/admin.password
    healthcheck:
      disable: true
    volumes:
      - n1-secrets:/run/dynakv:ro
      - prometheus-secrets:/secrets
  prometheus:
    <<: *monitoring
    image: prom/prometheus:v3.5.0
    depends_on:
      monitoring-setup:
        condition: service_completed_successfully
    ports:
      - 127.0.0.1:9090:9090
    volumes:
      - ./monitoring/compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus-secrets:/run/dynakv:ro
      - prometheus:/prometheus
  grafana:
    <<: *monitoring
    image: grafana/grafana:12.1.0
    environment:
      # Everyone who reaches the port can view the dashboard, and there is no default password.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/dynakv/grafana-dashboard.json
    ports:
      - 127.0.0.1:3000:3000
    volumes:
      - ./monitoring/compose/datasources.yml:/etc/grafana/provisioning/datasources/dynakv.yml:ro
      - ./monitoring/compose/dashboards.yml:/etc/grafana/provisioning/dashboards/dynakv.yml:ro
      - ./monitoring/grafana-dashboard.json:/etc/dynakv/grafana-dashboard.json:ro

volumes:
  ca:
  prometheus:
  prometheus-secrets:
  n1:
  n1-audit:
  n1-secrets:
  n2:
  n2-audit:
  n2-secrets:
  n3:
  n3-audit:
  n3-secrets:
