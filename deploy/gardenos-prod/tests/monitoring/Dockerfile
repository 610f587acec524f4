# Debian's builds of Prometheus and of PostgreSQL's exporter, in place of their own images.
FROM debian:trixie-slim AS programs
# hadolint ignore=DL3008
RUN apt-get update && apt-get install -y --no-install-recommends prometheus prometheus-postgres-exporter \
    && rm -rf /var/lib/apt/lists/* && install -d -o 65534 /prometheus
USER 65534

FROM programs AS prometheus
ENTRYPOINT ["prometheus"]

FROM programs AS exporter
ENTRYPOINT ["prometheus-postgres-exporter"]
