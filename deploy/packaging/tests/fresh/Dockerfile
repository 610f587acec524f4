# A host as it is after the dependencies of garden-host were installed: with Debian's own cluster, and its services enabled.
ARG SUITE=bookworm
FROM gardenos/test-package:${SUITE}
SHELL ["/bin/bash", "-o", "pipefail", "-ec"]
# hadolint ignore=DL3008,DL3009
RUN printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d; \
    apt-get update; \
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends needrestart pgbouncer strace; \
    rm /usr/sbin/policy-rc.d; \
    pg_createcluster "$(ls /usr/lib/postgresql)" main; \
    systemctl enable etcd.service haproxy.service postgresql.service pgbouncer.service
