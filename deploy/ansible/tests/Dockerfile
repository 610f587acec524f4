# A bare Debian with systemd that can be reached by SSH, for ../test. The packages that the role installs are downloaded, so
# that three hosts need them once.
ARG SUITE=bookworm
FROM debian:${SUITE}-slim
SHELL ["/bin/bash", "-o", "pipefail", "-ec"]
# hadolint ignore=DL3008,DL3009
RUN apt-get update; \
    export DEBIAN_FRONTEND=noninteractive; \
    apt-get install -y --no-install-recommends ca-certificates curl dbus openssh-server procps python3 python3-apt systemd \
        systemd-sysv; \
    apt-get install -y --no-install-recommends --download-only postgresql etcd-server etcd-client haproxy patroni \
        pgbackrest python3-etcd
# These would change settings of the kernel, which belongs to the machine that runs the test.
RUN systemctl mask systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service
STOPSIGNAL SIGRTMIN+3
ENTRYPOINT ["/sbin/init"]
