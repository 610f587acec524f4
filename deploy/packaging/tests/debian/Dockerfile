# A host with Debian's Patroni and its companions, for ../../test-debian.
ARG SUITE=bookworm
FROM gardenos/test-package:${SUITE}
SHELL ["/bin/bash", "-o", "pipefail", "-ec"]
# hadolint ignore=DL3008,DL3009
RUN apt-get update; \
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        iproute2 patroni python3-etcd sudo vip-manager; \
    systemctl disable patroni.service vip-manager.service
