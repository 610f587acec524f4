# Images of the stack. Targets:
#
#   full       garden-agent, gardenctl, PostgreSQL, pgBackRest and restic: a node (the default, and the last)
#   slim       garden-agent and gardenctl only: for a PostgreSQL that comes from elsewhere, and for operators
#   etcd       Debian's etcd and etcdctl
#   haproxy    Debian's HAProxy, and dehydrated, which orders certificates for it
#   pgbouncer  Debian's PgBouncer
#   toolchain  the compiler, which gardenos-prod/scripts/build-images runs with limits
#
#   docker build -f deploy/Dockerfile --target full -t gardenos/postgres:15 .
#
# Arguments:
#   PG_MAJOR    14 to 18, from PostgreSQL's own archive (PGDG)
#   EXTENSIONS  extension packages, without "postgresql-15-". The default covers the packaged extensions that Supabase
#               databases use. gardenos-prod/postgres/extensions lists their SQL names for the deployment.
#   PGDG        "no" uses only Debian's packages, which lack pgvector for PostgreSQL 15
#   PGMQ        "no" leaves out pgmq, which comes from PyPI, or from the mirror PIP_INDEX_URL (without TLS, name
#               it in PIP_TRUSTED_HOST too). Default: as PGDG
#   PIGSTY      "yes" adds pg_net and the vault from the repository of Pigsty, a third party. Default: no
#   BASE_IMAGE  any Debian or Ubuntu
#   RUST_IMAGE  the build image. If garden-agent is in deploy/prebuilt/, nothing is compiled, and the
#               base image is enough: --build-arg RUST_IMAGE=debian:bookworm-slim
#
# Every container runs as user and group 15432, needs no capability, and has no secret in any layer: it reads
# configuration, certificates and passwords from directories that are mounted.
ARG BASE_IMAGE=debian:bookworm-slim
ARG RUST_IMAGE=rust:1-bookworm

# ---- common base ---------------------------------------------------------------------------------------
FROM ${BASE_IMAGE} AS base
SHELL ["/bin/bash", "-o", "pipefail", "-ec"]
# hadolint ignore=DL3008
RUN groupadd --system --gid 15432 postgres; \
    useradd --system --uid 15432 --gid 15432 --home-dir /var/lib/postgresql --shell /bin/bash postgres; \
    apt-get update; \
    apt-get install -y --no-install-recommends ca-certificates curl; \
    rm -rf /var/lib/apt/lists/*
COPY deploy/docker/gardenos-health deploy/docker/gardenos-port /usr/local/bin/

# ---- etcd ----------------------------------------------------------------------------------------------
FROM base AS etcd
# hadolint ignore=DL3008
RUN apt-get update; \
    apt-get install -y --no-install-recommends etcd-server etcd-client; \
    rm -rf /var/lib/apt/lists/*; \
    install -d -m 700 -o 15432 -g 15432 /var/lib/etcd
USER 15432:15432
VOLUME /var/lib/etcd
EXPOSE 2379 2380 2381
ENTRYPOINT ["etcd"]

# ---- HAProxy -------------------------------------------------------------------------------------------
FROM base AS haproxy
# hadolint ignore=DL3008
RUN apt-get update; \
    apt-get install -y --no-install-recommends haproxy dehydrated; \
    rm -rf /var/lib/apt/lists/*; \
    install -d -m 750 -o 15432 -g 15432 /run/haproxy
USER 15432:15432
# SIGUSR2 to PID 1 reloads the configuration without closing connections.
ENTRYPOINT ["haproxy", "-W", "-db", "-f", "/etc/gardenos/haproxy"]

# ---- PgBouncer -----------------------------------------------------------------------------------------
FROM base AS pgbouncer
# hadolint ignore=DL3008
RUN apt-get update; \
    apt-get install -y --no-install-recommends pgbouncer; \
    rm -rf /var/lib/apt/lists/*
USER 15432:15432
EXPOSE 6432
ENTRYPOINT ["pgbouncer", "/etc/gardenos/pgbouncer/pgbouncer.ini"]

# ---- the programs --------------------------------------------------------------------------------------
FROM ${RUST_IMAGE} AS toolchain
SHELL ["/bin/bash", "-o", "pipefail", "-ec"]
# Package versions are not pinned, so that a rebuild gets security updates.
# hadolint ignore=DL3008
RUN if command -v cargo; then \
        apt-get update; \
        apt-get install -y --no-install-recommends protobuf-compiler libprotobuf-dev; \
        rm -rf /var/lib/apt/lists/*; \
    fi

FROM toolchain AS programs
WORKDIR /src
COPY deploy/prebuilt deploy/prebuilt
COPY deploy/systemd deploy/systemd
COPY deploy/haproxy deploy/haproxy
COPY deploy/monitoring deploy/monitoring
COPY Cargo.toml Cargo.lock ./
COPY proto proto
COPY agent agent
COPY chaos-tests chaos-tests
RUN if [ -e deploy/prebuilt/garden-agent ]; then \
        from=deploy/prebuilt; \
    else \
        cargo build --release --locked -p garden-agent; \
        from=target/release; \
    fi; \
    deploy/systemd/put-programs "$from" /programs/usr/local/bin /programs/usr/lib/debug/usr/local/bin; \
    /programs/usr/local/bin/garden-agent --version

# ---- the agent alone -----------------------------------------------------------------------------------
# To use another PostgreSQL image, copy the programs into it:
#   FROM postgres:17
#   RUN apt-get update && apt-get install -y pgbackrest
#   COPY --from=gardenos/agent:1 /usr/local/bin/garden-agent /usr/local/bin/gardenctl /usr/local/bin/
#   USER postgres
#   ENTRYPOINT ["garden-agent", "/etc/gardenos/agent"]
# Or, without building an image, mount the programs from a volume:
#   docker run --rm -v garden-agent:/usr/local/bin --entrypoint true gardenos/agent:1
#   docker run -v garden-agent:/garden:ro --entrypoint /garden/garden-agent --user postgres … postgres:17 /etc/gardenos/agent
# Do not copy PostgreSQL into this image, which lacks the libraries that PostgreSQL needs.
FROM base AS slim
COPY --from=programs /programs/ /
USER 15432:15432
EXPOSE 8008
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=4s --start-period=60s --retries=3 CMD ["gardenos-health"]
ENTRYPOINT ["garden-agent"]
CMD ["/etc/gardenos/agent"]

# ---- pgmq ----------------------------------------------------------------------------------------------
# pgmq is plain SQL. Debian has no package of it, but its makers ship the extension's script with their Python client.
# A switchover would empty its one unlogged table, and so end the notifications of all queues.
FROM base AS pgmq
ARG PG_MAJOR=15
ARG PGDG=yes
ARG PGMQ=$PGDG
ARG PIP_INDEX_URL
ARG PIP_TRUSTED_HOST
WORKDIR /pgmq/usr/share/postgresql/$PG_MAJOR/extension
# hadolint ignore=DL3008
RUN [ "$PGMQ" = yes ] || exit 0; \
    apt-get update; \
    apt-get install -y --no-install-recommends python3-pip; \
    rm -rf /var/lib/apt/lists/*; \
    echo 'pgmq==1.1.4 --hash=sha256:4d9e7aa517295669d46a11d3d13106efbdc738d0e127d84c567b6d4c936e7d1d' >/tmp/wanted; \
    pip install --no-cache-dir --no-deps --no-compile --ignore-requires-python --require-hashes --target /tmp/client -r /tmp/wanted; \
    version=$(cat /tmp/client/pgmq/sql/VERSION); \
    cp /tmp/client/pgmq/sql/pgmq.sql "pgmq--$version.sql"; \
    printf '\n%s\n' 'ALTER TABLE pgmq.notify_insert_throttle SET LOGGED, REPLICA IDENTITY FULL;' >>"pgmq--$version.sql"; \
    printf '%s\n' "comment = 'message queues'" "default_version = '$version'" "schema = 'pgmq'" 'superuser = false' >pgmq.control

# ---- a node --------------------------------------------------------------------------------------------
FROM base AS full
ARG PG_MAJOR=15
ARG EXTENSIONS="pgvector http hypopg partman pgaudit pgrouting pgtap plpgsql-check postgis-3 postgis-3-scripts repack rum"
ARG PGDG=yes
# Supabase's Realtime needs wal2json, and pg_cron is preloaded. PGDG's extensions can conflict with Debian's server, so
# the server comes from PGDG too. `create_main_cluster = false` leaves initdb to the agent. The symbolic link makes
# postgresql.bin_dir independent of the version.
#
# The programs for backups come from the distribution, as in the tests. Only a PostgreSQL that is newer than the
# distribution's gets PGDG's pgBackRest, because an older one does not support it.
# hadolint ignore=DL3008,DL4006,SC3054
RUN mkdir -p /etc/postgresql-common; \
    echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.conf; \
    apt-get update; \
    apt-get install -y --no-install-recommends postgresql-common python3-boto3 restic; \
    own_major=$(apt-cache show postgresql | sed -n 's/^Version: \([0-9]*\).*/\1/p' | tail -n 1); \
    if [ "$PG_MAJOR" -le "$own_major" ]; then \
        apt-get install -y --no-install-recommends pgbackrest; \
        printf 'Package: pgbackrest\nPin: release o=apt.postgresql.org\nPin-Priority: -1\n' >/etc/apt/preferences.d/pgbackrest; \
    fi; \
    if [ "$PGDG" = yes ]; then \
        /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y; \
    fi; \
    packages=(); \
    for extension in $EXTENSIONS; do \
        if apt-cache show "postgresql-$PG_MAJOR-$extension" >/dev/null 2>&1; then \
            packages+=("postgresql-$PG_MAJOR-$extension"); \
        else \
            echo "NOT IN THIS IMAGE: no archive has postgresql-$PG_MAJOR-$extension" >&2; \
        fi; \
    done; \
    apt-get install -y --no-install-recommends "postgresql-$PG_MAJOR" "postgresql-$PG_MAJOR-wal2json" \
        "postgresql-$PG_MAJOR-cron" "${packages[@]}" pgbackrest locales; \
    rm -rf /var/lib/apt/lists/*; \
    sed -i 's/^# en_US.UTF-8/en_US.UTF-8/' /etc/locale.gen; \
    locale-gen; \
    ln -s "$PG_MAJOR/bin" /usr/lib/postgresql/bin; \
    rm -rf /var/lib/postgresql /var/lib/pgbackrest; \
    install -d -m 755 -o 15432 -g 15432 /var/lib/postgresql /var/run/postgresql; \
    install -d -m 700 -o 15432 -g 15432 /var/lib/postgresql/data; \
    install -d -m 750 -o 15432 -g 15432 /var/lib/pgbackrest /var/log/pgbackrest /var/spool/pgbackrest
COPY --from=programs /programs/ /
COPY deploy/gardenos-prod/postgres/ /usr/local/share/gardenos/
# The last COPY: without pgmq it changes nothing, and Docker's classic builder would then fail in the next one.
COPY --from=pgmq /pgmq/ /
ARG PIGSTY=no
RUN [ "$PIGSTY" != yes ] || bash /usr/local/share/gardenos/add-pigsty "$PG_MAJOR"
ENV PATH=/usr/lib/postgresql/bin:$PATH LANG=en_US.UTF-8 PATRONICTL_CONFIG_FILE=/etc/gardenos/agent
USER 15432:15432
WORKDIR /var/lib/postgresql
VOLUME /var/lib/postgresql/data
EXPOSE 5432 8008
# The agent is PID 1. It starts a supervisor, which forwards signals and reaps children, and the guardian, which is
# PostgreSQL's parent. SIGTERM switches over and stops PostgreSQL cleanly.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=4s --start-period=60s --retries=3 CMD ["gardenos-health"]
ENTRYPOINT ["garden-agent"]
CMD ["/etc/gardenos/agent"]
