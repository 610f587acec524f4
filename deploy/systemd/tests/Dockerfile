# A plain host with systemd and Debian's packages, for ../test.
ARG SUITE=bookworm
FROM debian:${SUITE}-slim
SHELL ["/bin/bash", "-o", "pipefail", "-ec"]
# hadolint ignore=DL3008,DL3009
RUN mkdir -p /etc/postgresql-common; \
    echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.conf; \
    apt-get update; \
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        ca-certificates curl dbus etcd-client etcd-server haproxy postgresql procps systemd systemd-sysv; \
    systemctl disable etcd.service haproxy.service postgresql.service
STOPSIGNAL SIGRTMIN+3
ENTRYPOINT ["/sbin/init"]
