# shellcheck shell=bash
# Checks of deploy/gardenos-prod/test that need no container: the handling of settings, and the gateway's responses.
# Sourced.
# shellcheck disable=SC2154 # project, work, cache and stack are set by the test

# set_to KEY VALUE: in .env.production.
set_to() {
    # shellcheck disable=SC2016 # for the inner shell
    bash -c 'source "$0/scripts/lib.sh" && set_setting "$1" "$2"' "$stack" "$1" "$2"
}

# with_setting KEY VALUE COMMAND...: runs the command with a temporary setting. `set -e` does not apply inside it.
with_setting() {
    local status=0 kept
    kept=$(mktemp "$work/settings.XXXXXX")
    cp -p "$stack/.env.production" "$kept"
    set_to "$1" "$2"
    "${@:3}" || status=$?
    cp -p "$kept" "$stack/.env.production"
    return "$status"
}

configure() { "$stack/scripts/configure" >"$work/configure.log" 2>&1; }

# refused KEY VALUE [OTHER]: checks that the setting is rejected with an error that names KEY or OTHER, and that nothing
# is written.
refused() {
    local before
    before=$(find "$stack/runtime" -type f -exec sha256sum {} + | sort)
    ! with_setting "$1" "$2" configure || die "$1=$2 was accepted"
    grep -q "^error: ${3:-$1} " "$work/configure.log" || { cat "$work/configure.log" && die "no error names $1"; }
    [ "$before" = "$(find "$stack/runtime" -type f -exec sha256sum {} + | sort)" ] || die "$1 is refused, and something was written"
}

# warned KEY VALUE: the settings are accepted, with a warning that names the key.
warned() {
    with_setting "$1" "$2" configure || die "$1=$2 was rejected"
    grep -q "^warning: $1 " "$work/configure.log" || die "no warning for $1=$2"
}

mistakes_checks() {
    refused ANON_KEY "$(secret SERVICE_ROLE_KEY)"
    refused JWT_SECRET another-secret-than-that-of-the-keys ANON_KEY
    refused SUPABASE_SECRET_KEY "$(secret SUPABASE_PUBLISHABLE_KEY)"
    refused DISABLE_SIGNUP yes
    refused ALERT_EMAIL owner@example.org
    refused ALERT_WEBHOOK ntfy.example.org/garden
    refused BACKUP_S3_PATH gardenos/
    refused BACKUP_OVERDUE_HOURS 1d
    refused BACKUP_SCHEDULE_FULL 'sun 25:00'
    refused BACKUP_RETENTION_FULL 0
    refused STORAGE_DELETE_AFTER_MINUTES 0
    refused PUBLIC_HOST https://crm.example.com
    warned SITE_URL localhost:3000
    warned SMTP_USER somebody
    warned STORAGE_S3_BUCKET files
    warned COMPOSE_PROFILES supabase
    warned COMPOSE_PROFILES etcd3,monitoring
    configure
    ! grep '^warning' "$work/configure.log" || die "the template's settings get a warning"
    GARDENOS_ENV=$work/not-made "$stack/scripts/prepare" --help >"$work/help"
    [ ! -e "$work/not-made" ] || die "--help makes settings"
    grep -q '^Prepares the stack' "$work/help" || die "--help does not print the description"
}

# No host is given or remembered, so nothing can be deployed.
option_checks() {
    local command
    for command in 'deploy-gardenos-prod-to-hetzner.sh --backup-dir --rehearse' 'setup-local-for-hetzner-gardenos.sh --env --read-write'; do
        # shellcheck disable=SC2086 # a command and its options
        [[ $(XDG_CONFIG_HOME=$work "$work"/$command 2>&1) == *'needs a value' ]] || die "an option is taken for a value: $command"
    done
}

settings_checks() {
    DOCKER_HOST=unix://$work/stopped "$stack/scripts/compute-parameters" >/dev/null || die "the parameters need a running Docker engine"
    [ "$(stat -c %a "$stack/runtime")" = 700 ] || die "every user of the host can read the secrets in runtime/"
    refused POSTGRES_PASSWORD 'a"b'
    refused AUTHENTICATOR_PASSWORD 'p@ss/w#rd'
    refused REPLICATION_PASSWORD 'back\slash'
    refused JWT_SECRET 'two words'
    refused POSTGRES_DB 'crm/x'
    refused BACKUP_TYPE s3 BACKUP_S3_BUCKET
    with_setting POSTGRES_PASSWORD '"in.quotation-marks"' configure || { cat "$work/configure.log" && die "quotation marks around a value are refused"; }
    grep -q '{password: "in.quotation-marks"}' "$stack/runtime/postgres-1/90-secrets.yml" || die "quotation marks are taken for a part of the password"
    with_setting DASHBOARD_PASSWORD 'My garden, 1!' configure || die "a dashboard password with punctuation was rejected"
    mistakes_checks
    option_checks
    echo "    settings: invalid values are rejected, and the error names the key"
}

reload_checks() {
    local kind pid pids=()
    for kind in stack example; do
        unshare --net /usr/bin/python3 "$stack/tests/reload.py" "$project" "$stack" "$kind" &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do wait "$pid"; done
}

gateway_checks() {
    "$cache/bin/python" "$stack/tests/gateway.py" "$stack/runtime/gateway" "$stack/.env.production"
}

# The public address with a certificate of the stack's own, and with one that is ordered.
front_checks() {
    with_setting PUBLIC_HOST garden.example.net front_answers
    refused PUBLIC_CERTIFICATE /nowhere.pem
}

front_answers() {
    "$stack/scripts/make-certs" >/dev/null && configure &&
        /usr/bin/python3 "$stack/tests/front.py" "$stack" https://garden.example.net &&
        "$stack/tests/acme" "$stack" "$(unpacked caddy caddy):$(unpacked dehydrated dehydrated)"
}

# Checks all profile combinations statically, and a few end to end, up to the gateway and a developer's .env.local.
parts_checks() {
    /usr/bin/python3 "$stack/tests/parts.py" "$stack"
    developer_can DATABASE_URL DATABASE_READ_URL NEXT_PUBLIC_SUPABASE_URL NEXT_PUBLIC_SUPABASE_ANON_KEY NEXT_PUBLIC_SUPABASE_PUBLISHABLE_KEY
    with_setting COMPOSE_PROFILES etcd3,pgbouncer developer_can DATABASE_URL DATABASE_READ_URL DATABASE_POOL_URL
    secrets_stay_out_of_git
    with_setting COMPOSE_PROFILES auth,studio with_setting REST_ADDRESS fastapi:8000 gateway_has auth rest meta studio
    refused REST_ADDRESS http://fastapi
    configure
    [ "$(without_supabase_and_back etcd3,auth,tls)" = "etcd3 etcd3,auth,tls" ] || die "a deployment without Supabase forgets which parts were chosen"
}

# without_supabase_and_back PROFILES: prints the profiles after a deployment with --without-supabase, and after one
# without.
without_supabase_and_back() {
    # A separate shell, because the host's function names clash with the test's.
    # shellcheck disable=SC2016 # for that shell
    bash -euo pipefail -c 'var=$0 now=$2; source "$1/host/settings.sh"
        setting() { echo "$now"; }; change() { now=$2; }; say() { :; }
        WITHOUT_SUPABASE=yes; choose_parts; printf "%s " "$now"; WITHOUT_SUPABASE=no; choose_parts; echo "$now"' "$work" "$stack" "$1"
}

# gateway_has PART...: checks that the gateway forwards to exactly these services.
gateway_has() {
    configure || { cat "$work/configure.log" && return 1; }
    /usr/bin/python3 "$stack/tests/gateway.py" "$stack/runtime/gateway" "$stack/.env.production" "$@"
}

# developer_can KEY...: exactly these are in a developer's .env.local, each with a value.
developer_can() {
    local found
    developer_machine || { cat "$work/developer.log" && return 1; }
    found=$(sed -n 's/^\([A-Z_]*\)=..*/\1/p' "$work/app/.env.local" | paste -sd ' ')
    [ "$found" = "$*" ] || { echo "a developer gets $found, not $*" && return 1; }
    ! grep -q '@[A-Z_]*@' "$work/app/.env.local" || { cat "$work/app/.env.local" && return 1; }
    echo "    .env.local with $(secret COMPOSE_PROFILES): $found"
}

# A project with a space in its path, Next.js's rule for git, and a copy that version 0.4.0 has left.
secrets_stay_out_of_git() {
    local app="$work/my app" found
    git init -q "$app"
    echo '.env*.local' >"$app/.gitignore"
    echo SECRET=1 | tee "$app/.env.local" >"$app/.env.local.backup-20261225-120000"
    developer_machine "$app" || { cat "$work/developer.log" && die "the set-up fails"; }
    found=$(git -C "$app" ls-files --others --exclude-standard | paste -sd ' ')
    [ "$found" = '.gitignore gardenos-ca.crt' ] || die "git would add $found"
    grep -qx SECRET=1 "$work"/config/gardenos/env-backups/* || die "the previous file was not saved"
    grep -q '^DATABASE_URL=.*sslrootcert=.*/my%20app/gardenos-ca.crt$' "$app/.env.local" || die "the path of the CA is not encoded"
}

# developer_machine [PROJECT]: the real script, with stand-ins for ssh, Docker and psql: the server is this directory.
developer_machine() {
    local bin=$work/developer status=0 listener key
    rm -rf "$work/app" "$work/port"
    mkdir -p "$bin" "$work/app"
    # shellcheck disable=SC2016 # for the stand-ins' shells
    printf '#!/bin/bash\nPATH=%q command=${*: -1}\nexec bash -c "${command//\\/opt\\/gardenos-prod/%s}"\n' "$bin:$PATH" "$stack" >"$bin/ssh"
    printf '#!/bin/bash\n[[ $* != *psql* ]] || cat >/dev/null\n' >"$bin/docker"
    printf '#!/bin/bash\necho f\n' >"$bin/psql"
    chmod 755 "$bin"/*
    /usr/bin/python3 -c 'import socket; s = socket.create_server(("127.0.0.1", 0)); s.settimeout(300); print(s.getsockname()[1], flush=True)
while True: s.accept()[0].close()' >"$work/port" &
    listener=$!
    until [ -s "$work/port" ]; do sleep 0.05; done
    for key in DATABASE_PORT DATABASE_READ_PORT; do set_to "$key" "$(cat "$work/port")"; done
    XDG_CONFIG_HOME=$work/config MOCKS=$bin "$setup_script" --env "${1:-$work/app}/.env.local" --database-host 127.0.0.1 \
        --supabase-url http://127.0.0.1:1 gardenos-host >"$work/developer.log" 2>&1 || status=$?
    kill "$listener"
    for key in DATABASE_PORT DATABASE_READ_PORT; do set_to "$key" ''; done
    return "$status"
}

# With only PUBLIC_HOST changed, as in a deployment, the stand-ins accept their settings and all links use that host.
supabase_accepts() {
    with_setting PUBLIC_HOST garden.example.net configured supabase_settings
    configure
    refused STORAGE_S3_ENDPOINT https://s3.example.org STORAGE_S3_BUCKET
}

configured() { configure && "$@"; }

supabase_settings() {
    COMPOSE_PROFILES=etcd3,supabase "$stack/scripts/compose" config | /usr/bin/python3 -c 'import json, sys, yaml; json.dump(yaml.safe_load(sys.stdin), sys.stdout)' |
        "$cache/bin/python" "$stack/tests/supabase/accepts.py" "$stack" https://garden.example.net || die "Supabase's services refuse the stack's settings"
}
