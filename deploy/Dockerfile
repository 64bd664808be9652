# An image that runs one DynaKV node. Build it from the root of the repository:
#
#     docker build -f deploy/Dockerfile -t dynakv .
#
# By default the node forms a single-node cluster. It listens only on the container's loopback
# interface, because other addresses need certificates and a password. See compose.yaml for a secured
# three-node cluster.

FROM python:3.12-slim AS build
WORKDIR /src
COPY pyproject.toml README.md LICENSE ./
COPY dynakv dynakv
RUN python -m venv /opt/dynakv && /opt/dynakv/bin/pip install --no-cache-dir .

FROM python:3.12-slim
# Use a numeric user ID, so that orchestrators can verify that the user is not root.
RUN groupadd --gid 10001 dynakv \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/dynakv \
        --shell /usr/sbin/nologin dynakv \
    && install --directory --owner=dynakv --group=dynakv --mode=0700 /var/lib/dynakv /var/log/dynakv
COPY --from=build /opt/dynakv /opt/dynakv
COPY deploy/healthcheck.py /opt/dynakv/healthcheck.py
COPY deploy/create-secrets.sh /opt/dynakv/create-secrets.sh
COPY deploy/create-monitoring-user.sh /opt/dynakv/create-monitoring-user.sh
ENV PATH=/opt/dynakv/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    DYNAKV__NODE__DATA_DIR=/var/lib/dynakv
USER 10001:10001
WORKDIR /var/lib/dynakv
VOLUME /var/lib/dynakv
# The ports for gRPC clients, for peers, and for HTTP and Redis if those listeners are on.
EXPOSE 50051 50151 8081 6379
# SIGTERM makes the node drain. See "Stopping a node" in docs/operations/docker.md.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=4s --start-period=20s --retries=3 \
    CMD ["python", "/opt/dynakv/healthcheck.py"]
ENTRYPOINT ["dynakv"]
CMD ["start"]
