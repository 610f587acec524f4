# A host with systemd, PostgreSQL and etcd, for ../test; rpm, to try that package's scripts too.
ARG SUITE=bookworm
FROM gardenos/test-systemd:${SUITE}
SHELL ["/bin/bash", "-o", "pipefail", "-ec"]
# hadolint ignore=DL3008,DL3009
RUN apt-get update; \
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends pgbackrest rpm
# These would change settings of the kernel, which belongs to the machine that runs the test.
RUN systemctl mask systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service
