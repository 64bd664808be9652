# A three-node cluster on one machine, for trying out DynaKV in containers:
#
#     docker compose -f deploy/compose.yaml up --build --wait
#     export DYNAKV_ENDPOINTS=127.0.0.1:50051,127.0.0.1:50052,127.0.0.1:50053
#     curl localhost:8081/health
#
# The member list is used only for the first start, and must be the same on all nodes. To add nodes
# later, see deploy/README.md.
#
# Each node advertises its host name from that list to clients. A token-aware client outside the
# container network therefore needs the line "127.0.0.1 n1 n2 n3" in /etc/hosts. For the same
# reason, each node has its own client port, which is the same inside and outside its container.

name: dynakv

x-environment: &environment
  DYNAKV__CLUSTER__MEMBERS: n1=n1:50151,n2=n2:50151,n3=n3:50151
  # Allow listening on all interfaces without authentication. This is safe here, because the
  # container network is private and the ports are published on loopback only.
  DYNAKV__INSECURE: "true"

x-node: &node
  image: dynakv:latest
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  # Nodes exit with code 0 when the host shuts down, so "on-failure" would not restart them at boot.
  restart: unless-stopped
  stop_grace_period: 20s
  read_only: true
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true
  ulimits:
    nofile: 65536
  healthcheck:
    test: ["CMD", "python", "/opt/dynakv/healthcheck.py"]
    interval: 5s
    timeout: 4s
    start_period: 20s
    retries: 3

services:
  n1:
    <<: *node
    hostname: n1
    environment:
      <<: *environment
      DYNAKV__NODE__ID: n1
      DYNAKV__LISTEN__CLIENT: 0.0.0.0:50051
      DYNAKV__LISTEN__HTTP: 0.0.0.0:8081
    ports:
      - 127.0.0.1:50051:50051
      - 127.0.0.1:8081:8081
    volumes:
      - n1:/var/lib/dynakv
  n2:
    <<: *node
    hostname: n2
    environment:
      <<: *environment
      DYNAKV__NODE__ID: n2
      DYNAKV__LISTEN__CLIENT: 0.0.0.0:50052
      DYNAKV__LISTEN__HTTP: 0.0.0.0:8082
    ports:
      - 127.0.0.1:50052:50052
      - 127.0.0.1:8082:8082
    volumes:
      - n2:/var/lib/dynakv
  n3:
    <<: *node
    hostname: n3
    environment:
      <<: *environment
      DYNAKV__NODE__ID: n3
      DYNAKV__LISTEN__CLIENT: 0.0.0.0:50053
      DYNAKV__LISTEN__HTTP: 0.0.0.0:8083
    ports:
      - 127.0.0.1:50053:50053
      - 127.0.0.1:8083:8083
    volumes:
      - n3:/var/lib/dynakv

volumes:
  n1:
  n2:
  n3:
