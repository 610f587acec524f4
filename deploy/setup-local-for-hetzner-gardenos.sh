#!/bin/sh
# Configures an application on a developer's machine for the GardenOS server. Fetches the developer settings over ssh,
# checks the ports, writes .env.local, and tests the database and Supabase.
#
#   setup-local-for-hetzner-gardenos.sh [OPTIONS] [[USER@]HOST]
#
# HOST defaults to that of the last deployment. Ports that this machine cannot reach are forwarded through an ssh tunnel,
# which stays open in the background.
#
# Other keys and comments in .env.local are kept. If anything changes, the previous file is saved in
# ~/.config/gardenos/env-backups, where git cannot add it. The script prints no secrets and can be run again.
#
#   --env FILE             (default .env.local)
#   --database-host NAME   how this machine reaches 5000 and 5001 (default: HOST, or a tunnel)
#   --supabase-url URL     Supabase's URL (default: the server's public address if it works, or a tunnel)
#   --read-write           use the database role that may change rows (default: the read-only role)
#   --full-access          use the role that may read and change all rows, in spite of row-level security. On a
#                          terminal, the script offers this if tables would appear empty
#   --service-key          also write SUPABASE_SERVICE_ROLE_KEY, which bypasses row-level security
#   --close-tunnel         only close the tunnel
#   --ssh-config FILE      as in ssh -F
set -eu
here=$(CDPATH='' cd "$(dirname "$0")" && pwd)
template=$here/gardenos-prod/.env.local.hetzner-gardenos
env_file=.env.local database_host='' supabase_url='' host='' ssh_config='' rights='' service_key='' only_close=no
start='npm run dev'
# shellcheck source=deploy/lib/laptop.sh
. "$here/lib/laptop.sh"

while [ $# -gt 0 ]; do
    case $1 in --env | --database-host | --supabase-url | --ssh-config) case ${2:--} in -*) die "$1 needs a value" ;; esac ;; esac
    case $1 in
        --env) env_file=$2 && shift ;;
        --database-host) database_host=$2 && shift ;;
        --supabase-url) supabase_url=$2 && shift ;;
        --ssh-config) ssh_config=$2 && shift ;;
        # A server with an earlier release reads only the first option.
        --read-write) rights='--read-write --own-role' ;;
        --full-access) rights=--full-access ;;
        --service-key) service_key=--service-key ;;
        --close-tunnel) only_close=yes ;;
        -h | --help) usage && exit ;;
        -*) die "unknown option $1; see --help" ;;
        *) [ -z "$host" ] || die "one host, please" && host=$1 ;;
    esac
    shift
done
host=${host:-$(last_host)}
[ -n "$host" ] || die "no host given; see --help"
ssh_config=${ssh_config:-$(remembered "$host" ssh_config)}
may_tunnel=yes
[ -z "$database_host" ] || may_tunnel=no
database_host=${database_host:-${host#*@}}
# The path of a socket must be short.
tunnel=$memory/tunnel-$(echo "${host#*@}" | cksum | cut -d ' ' -f 1)
umask 077
work=$(mktemp -d)
trap 'rm -rf "$work" "$env_file.new-$$"' EXIT
trap 'exit 130' INT TERM HUP

# current KEY: prints the value in the application's file.
current() { sed -nE "s/^(export )?$1=//p" "$env_file" 2>/dev/null | tail -n 1 | tr -d "\"'"; }

value() { sed -n "s/^$1=//p" "$work/values"; }

set_value() {
    { grep -v "^$1=" "$work/values" && echo "$1=$2"; } >"$work/changed"
    mv "$work/changed" "$work/values"
}

# ---- connectivity --------------------------------------------------------------------------------------------

# reached PORT [HOST]: curl reports a time for the connect only if that has succeeded, whatever the protocol is.
reached() { curl -s -o /dev/null --noproxy '*' --max-time 5 -w '%{time_connect}' "http://${2:-$database_host}:$1" | grep -q '[1-9]'; }

close_tunnel() {
    our_ssh -S "$tunnel" -O exit -- "$host" 2>/dev/null || rm -f "$tunnel"
    # ssh removes its socket when it has released the ports.
    for _ in $(seq 50); do
        [ -e "$tunnel" ] || break
        sleep 0.1
    done
}

# add_forward PORT_KEY BIND_KEY: forwards the same port number if it is free here, and records the local port.
forwards=''
add_forward() {
    port=$(value "$1")
    [ -n "$port" ] || return 0
    while reached "$port" 127.0.0.1; do port=$((port + 100)); done
    forwards="$forwards -L 127.0.0.1:$port:$(value "$2" | grep . || echo 127.0.0.1):$(value "$1")"
    set_value "$1" "$port"
}

open_tunnel() {
    [ "$may_tunnel" = yes ] || return 0
    close_tunnel
    if ! reached "$(value DATABASE_PORT)"; then
        for key in DATABASE_PORT DATABASE_READ_PORT PGBOUNCER_PORT; do add_forward "$key" BIND_DATABASE; done
        database_host=localhost
        set_value DATABASE_HOST localhost
    fi
    if [ -z "$supabase_url" ] && [ -n "$(value SUPABASE_PUBLIC_URL)" ] && ! answers "$(value SUPABASE_PUBLIC_URL)"; then
        echo "    $(value SUPABASE_PUBLIC_URL) cannot be used from here: $(head -n 1 "$work/curl")"
        add_forward GATEWAY_PORT BIND_GATEWAY
        set_value SUPABASE_PUBLIC_URL "http://127.0.0.1:$(value GATEWAY_PORT)"
    fi
    [ -n "$forwards" ] || return 0
    mkdir -p "$memory"
    # shellcheck disable=SC2086 # a list of options
    our_ssh -o ExitOnForwardFailure=yes -o ControlPersist=no \
        -f -N -M -S "$tunnel" $forwards -- "$host" </dev/null >"$work/tunnel" 2>&1 || die "cannot open a tunnel to $host: $(cat "$work/tunnel")"
    say "opened a tunnel to $host; run this again when the connection was lost, or close it with --close-tunnel"
}

reach() {
    bad=0
    say "ports of $database_host"
    for port in "$(value DATABASE_PORT)" "$(value DATABASE_READ_PORT)"; do
        if reached "$port"; then echo "    $port is reachable"; else echo "    $port is not reachable" && bad=1; fi
    done
    [ "$bad" -eq 0 ] || die "the database cannot be reached from here: check BIND_DATABASE in .env.production of the server and its firewall, or omit --database-host to get a tunnel"
}

# ---- developer settings -------------------------------------------------------------------------------------

# url_encoded PATH: replaces the characters that end or change a parameter of a URL.
url_encoded() { printf '%s\n' "$1" | sed -e 's/%/%25/g' -e 's/ /%20/g' -e 's/#/%23/g' -e 's/&/%26/g' -e 's/+/%2B/g' -e 's/=/%3D/g' -e 's/?/%3F/g' -e 's/[$]/%24/g'; }

fetch() {
    # The old server's key gave full access too.
    if [ "$rights" = --full-access ] && [ -n "$(current SUPABASE_SERVICE_ROLE_KEY)" ]; then service_key=--service-key; fi
    on_host "/opt/gardenos-prod/scripts/developer-settings $rights $service_key" </dev/null >"$work/settings" || die "cannot fetch the developer settings from the server"
    # A server with an earlier release has only one role, and does not name it.
    grep -q '^DEVELOPER_ROLE=' "$work/settings" || echo DEVELOPER_ROLE=gardenos_developer >>"$work/settings"
    # Absolute, since the application may run anywhere.
    ca_file=$(cd "$(dirname "$env_file")" && pwd)/gardenos-ca.crt
    on_host 'cat /opt/gardenos-prod/certs/clients/ca.crt' </dev/null >"$work/ca.crt"
    grep -q 'BEGIN CERTIFICATE' "$work/ca.crt" || die "the server has no CA certificate"
    if ! cmp -s "$work/ca.crt" "$ca_file"; then
        install -m 644 "$work/ca.crt" "$ca_file"
        echo "    wrote $ca_file"
    fi
    {
        # Only if the server runs Supabase.
        if [ -n "$supabase_url" ] && grep -q '^SUPABASE_PUBLIC_URL=' "$work/settings"; then printf 'SUPABASE_PUBLIC_URL=%s\n' "${supabase_url%/}"; fi
        sed "${supabase_url:+/^SUPABASE_PUBLIC_URL=/d}" "$work/settings"
        printf 'CA_FILE=%s\nDATABASE_HOST=%s\n' "$(url_encoded "$ca_file")" "$database_host"
    } >"$work/values"
}

hides_rows() { value HIDDEN_TABLES | grep -q '^[1-9]'; }

offer_full_access() {
    if [ ! -t 0 ] || ! hides_rows; then return; fi
    echo "    tables with row-level security, which appear empty through DATABASE_URL: $(value HIDDEN_TABLES)"
    confirmed "Let this application read and change all rows of the production database (--full-access)?" || return 0
    rights=--full-access
    fetch
}

# ---- .env.local -----------------------------------------------------------------------------------------------

# Fills in the template, omitting components that the server does not run. Values may contain any character, so sed is
# not used.
filled() {
    awk -v values="$work/values" '
        function lacks(line) {
            while (match(line, /@[A-Z][A-Z_]*@/)) {
                if (!(substr(line, RSTART + 1, RLENGTH - 2) in value)) return 1
                line = substr(line, RSTART + RLENGTH)
            }
            return 0
        }
        BEGIN { while ((getline line < values) > 0) { at = index(line, "="); value[substr(line, 1, at - 1)] = substr(line, at + 1) } }
        /^#/ || lacks($0) { next }
        { for (key in value) while ((at = index($0, "@" key "@")) > 0)
              $0 = substr($0, 1, at - 1) value[key] substr($0, at + length(key) + 2)
          print }' "$template"
}

# Keeps the order of the old file, replaces the template's keys, and appends the missing ones.
merged() {
    awk -v ours="$work/filled" '
        BEGIN { while ((getline line < ours) > 0) { key = line; sub(/=.*/, "", key); order[++n] = key; new[key] = line } }
        { key = $0; sub(/=.*/, "", key); sub(/^(export )?[ \t]*/, "", key)
          if (key in new) { if (!(key in done)) print new[key]; done[key] = 1 } else print }
        END { for (i = 1; i <= n; i++) if (!(order[i] in done)) print new[order[i]] }' "$1"
}

# unserved: prints the template's keys that are in the file but have no value on the server.
unserved() {
    sed -n 's/^\([A-Z][A-Z_]*\)=.*/\1/p' "$template" | grep -vx SUPABASE_SERVICE_ROLE_KEY | while IFS= read -r key; do
        if ! grep -q "^$key=" "$work/filled" && [ -n "$(current "$key")" ]; then echo "$key"; fi
    done | paste -sd ' ' -
}

# names_host VALUE: whether the value is the server's name, or a URL with that name.
names_host() { case /$1/ in *[/@]"${host#*@}"[:/]*) ;; *) return 1 ;; esac; }

# server_side_keys: applications often have Supabase's URL and key a second time, without the prefix for browsers.
server_side_keys() {
    url=$(current SUPABASE_URL)
    if [ -z "$url" ] || [ -z "$(value ANON_KEY)" ]; then return; fi
    names_host "$url" || [ "$url" = "$(current NEXT_PUBLIC_SUPABASE_URL)" ] || return 0
    echo "SUPABASE_URL=$(value SUPABASE_PUBLIC_URL)"
    [ -z "$(current SUPABASE_ANON_KEY)" ] || echo "SUPABASE_ANON_KEY=$(value ANON_KEY)"
}

warnings() {
    key=$(current SUPABASE_SERVICE_ROLE_KEY)
    if [ -n "$key" ] && [ -n "$(value SERVICE_KEY_DIGEST)" ] && ! value SERVICE_KEY_DIGEST | grep -qx "$(printf %s "$key" | sha256 | cut -c 1-16)"; then
        echo "warning: SUPABASE_SERVICE_ROLE_KEY in $env_file is not this server's, so requests with it get 401; --service-key replaces it"
    fi
    sed -nE 's/^(export )?([A-Za-z_][A-Za-z_0-9]*)=.*/\2/p' "$env_file" | while IFS= read -r key; do
        if ! grep -q "^$key=" "$work/filled" && names_host "$(current "$key")"; then
            echo "warning: $key in $env_file names ${host#*@} and was not changed; the old database and the old Supabase there no longer work"
        fi
    done
    ! hides_rows || echo "warning: tables with row-level security, which appear empty through DATABASE_URL unless a policy applies to $(value DEVELOPER_ROLE): $(value HIDDEN_TABLES); --full-access shows all rows"
}

write() {
    kept=''
    say "$env_file"
    hide_from_git "$env_file"
    # Earlier versions of this script have put copies beside it.
    for file in "$env_file".backup-*; do [ ! -e "$file" ] || hide_from_git "$file"; done
    filled >"$work/filled"
    server_side_keys >>"$work/filled"
    [ ! -e "$env_file" ] || kept=$(unserved || true)
    [ -z "$kept" ] || echo "    the server has no value for $kept: left unchanged"
    if [ -e "$env_file" ]; then merged "$env_file" >"$work/new"; else merged /dev/null >"$work/new"; fi
    if [ -e "$env_file" ] && cmp -s "$work/new" "$env_file"; then
        echo "    nothing to change"
        return
    fi
    if [ -e "$env_file" ]; then
        mkdir -p "$memory/env-backups"
        backup=$memory/env-backups/$(basename "$(dirname "$ca_file")")-$(basename "$env_file").backup-$(date +%Y%m%d-%H%M%S)
        # Never overwrite an earlier backup.
        [ ! -e "$backup" ] || backup=$backup-$$
        cp -p "$env_file" "$backup"
        echo "    saved the previous file as $backup"
    fi
    # Replace the file atomically.
    cp "$work/new" "$env_file.new-$$"
    mv "$env_file.new-$$" "$env_file"
    echo "    set $(cut -d = -f 1 "$work/filled" | paste -sd ' ' -)"
}

# ---- connection tests -----------------------------------------------------------------------------------------

# The address is read from a file: a command line can be seen by others.
ask() {
    key=$1 statement=$2
    PGPASSWORD=$(sed -n 's/^DEVELOPER_PASSWORD=//p' "$work/values") PGCONNECT_TIMEOUT=5 \
        psql -XAtq -v ON_ERROR_STOP=1 -c "$statement" \
        "$(sed -n "s/^$key=//p" "$env_file" | sed 's#^postgres://\([^:]*\):[^@]*@#postgres://\1@#')"
}

try() {
    say "the database"
    command -v psql >/dev/null || { echo "    skipped: psql is not installed" && return; }
    version=$(ask DATABASE_URL 'show server_version') ||
        die "the settings are written, but the port for writes accepts no login; on the server, run docker exec gardenos-postgres-1-prod gardenctl explain"
    [ "$(ask DATABASE_URL 'select pg_is_in_recovery()')" = f ] || die "the port for writes does not reach the primary"
    echo "    writes: PostgreSQL $version, the primary"
    [ -n "$(ask DATABASE_READ_URL 'select pg_is_in_recovery()')" ] || die "cannot log in to the database on the port for reads"
    echo "    reads: $([ "$(ask DATABASE_READ_URL 'select pg_is_in_recovery()')" = t ] && echo 'a standby' || echo 'the primary, since no standby is available')"
}

# answers URL [OPTIONS]: whether any Supabase service responds at the URL.
answers() {
    url=$1
    shift
    case " $(value SUPABASE_PARTS) " in
        "  " | *" auth "*) path=/auth/v1/health ;;
        *" storage "*) path=/storage/v1/status ;;
        *" realtime "*) path=/realtime/v1/api/ping ;;
        # If none of these services is enabled, the gateway responds itself.
        *) path=/auth/v1/health && set -- --no-fail "$@" ;;
    esac
    printf 'header = "apikey: %s"\n' "$(value ANON_KEY)" | curl -fsS -o /dev/null --max-time 5 -K - "$@" "$url$path" 2>"$work/curl"
}

# A failure is not fatal, because the database is useful without Supabase.
try_supabase() {
    url=$(value SUPABASE_PUBLIC_URL)
    say "Supabase"
    if [ -z "$url" ]; then
        echo "    this server does not run Supabase"
    elif answers "$url"; then
        echo "    $url responds"
    elif answers "$url" --cacert "$ca_file"; then
        start="NODE_EXTRA_CA_CERTS='$ca_file' $start"
        cat <<TEXT
    $url responds with a certificate from the stack's own CA: import $ca_file
    into your browser, and start the application with $start
TEXT
    else
        cat <<TEXT
    $url does not respond: $(head -n 1 "$work/curl")
    docs/gardenos/public-address.md describes the setup. Until then, use a tunnel:
    ssh -L 8000:127.0.0.1:$(value GATEWAY_PORT) $host, then run this again with --supabase-url http://localhost:8000
TEXT
    fi
}

if [ "$only_close" = yes ]; then close_tunnel && say "the tunnel to $host is closed" && exit; fi
on_host true </dev/null || die "cannot log in to $host with ssh"
on_host 'test -e /opt/gardenos-prod' </dev/null || die "$host has no GardenOS stack: run deploy-gardenos-prod-to-hetzner.sh first"
say "settings from $host"
fetch
offer_full_access
open_tunnel
reach
write
try
try_supabase
say "ready"
cat <<TEXT
    database  $(value POSTGRES_DB) at $database_host:$(value DATABASE_PORT) (writes), :$(value DATABASE_READ_PORT) (reads), role $(value DEVELOPER_ROLE), $([ -n "$rights" ] && echo "may change rows" || echo "reads only")
    Supabase  $(value SUPABASE_PUBLIC_URL | grep . || echo none)
    settings  $env_file, for you only
    next      $start, then http://localhost:3000
TEXT
warnings >&2
