# A server as it is before a deployment: sshd, a PostgreSQL of Debian's, no Docker.
FROM debian:bookworm-slim
SHELL ["/bin/bash", "-o", "pipefail", "-ec"]
# hadolint ignore=DL3008,DL3009
RUN apt-get update; \
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        ca-certificates curl iproute2 iptables openssh-server postgresql-15 procps; \
    pg_dropcluster 15 main; \
    pg_createcluster --locale C.UTF-8 15 main -- --username supabase_admin --auth-local trust; \
    mkdir -p /run/sshd
# As in an old Supabase: an unpackaged extension, and an uploaded file with its content type.
RUN printf "default_version = '1'\nrelocatable = true\n" >/usr/share/postgresql/15/extension/pgjwt.control; \
    printf 'create function sign(payload json, secret text) returns text language sql as $$ select secret $$;\n' \
        >/usr/share/postgresql/15/extension/pgjwt--1.sql; \
    mkdir -p /srv/supabase/volumes/storage/stub/stub/pictures/garden.png; \
    echo picture >/srv/supabase/volumes/storage/stub/stub/pictures/garden.png/version
COPY start /usr/local/sbin/start
EXPOSE 22
ENTRYPOINT ["/usr/local/sbin/start"]
