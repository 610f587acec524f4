# A server as it is before a deployment: sshd, a PostgreSQL of Debian's, no Docker.
ARG SUITE=bookworm
FROM debian:${SUITE}-slim
SHELL ["/bin/bash", "-o", "pipefail", "-ec"]
# hadolint ignore=DL3008,DL3009
RUN apt-get update; \
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        ca-certificates curl iproute2 iptables openssh-server postgresql procps; \
    major=$(ls /usr/lib/postgresql); \
    pg_dropcluster "$major" main; \
    pg_createcluster --locale C.UTF-8 "$major" main -- --username supabase_admin --auth-local trust; \
    mkdir -p /run/sshd
# As in an old Supabase: an unpackaged extension, and an uploaded file beside an unfinished upload.
RUN extensions=$(echo /usr/share/postgresql/*/extension); \
    printf "default_version = '1'\nrelocatable = true\n" >"$extensions/pgjwt.control"; \
    printf 'create function sign(payload json, secret text) returns text language sql as $$ select secret $$;\n' \
        >"$extensions/pgjwt--1.sql"; \
    mkdir -p /srv/supabase/volumes/storage/stub/stub/pictures/garden.png /srv/supabase/volumes/storage/multiparts/1; \
    echo picture >/srv/supabase/volumes/storage/stub/stub/pictures/garden.png/version
COPY start /usr/local/sbin/start
EXPOSE 22
ENTRYPOINT ["/usr/local/sbin/start"]
