# shellcheck shell=bash
# Paths, messages, settings and access to the cluster, for the scripts and for the deployment in ../host. Sourced.

# shellcheck disable=SC2034 # used by the scripts that source this file
stack=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd -P)
settings=${GARDENOS_ENV:-$stack/.env.production}
# The deployment changes `stack` to the installed version, which may be an earlier one.
settings_reader=$stack/scripts/settings.awk
# The user and group ID of the stack's own containers, chosen to be unused on hosts. Only this group can read their
# files.
gardenos_gid=15432

# --help prints the comment at the top of the script and exits.
case ${1:-} in -h | --help) sed -n '1d; /^# shellcheck/q; /^#/!q; s/^# \{0,1\}//p' "$0" && exit ;; esac

# shellcheck source=deploy/gardenos-prod/scripts/wait.sh
source "$stack/scripts/wait.sh"
# shellcheck source=deploy/gardenos-prod/scripts/repository.sh
source "$stack/scripts/repository.sh"

say() { printf '%s %s\n' "${say_prefix:-==>}" "$*"; }
warn() { printf 'warning: %s\n' "$*" >&2; }

die() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

# at_most COUNT ARGUMENT...: a script must not do its work while it ignores an argument such as --dry-run.
at_most() { [ $# -le $(($1 + 1)) ] || die "unknown argument ${*:$1+2:1}; see --help"; }

need_root() {
    [ "$(id -u)" -eq 0 ] || die "this script must run as root, to assign files to the containers' group"
}

# settings_file ACTION [KEY]: see settings.awk. A missing file has no settings.
settings_file() { [ ! -e "$settings" ] || LC_ALL=C awk -v action="$1" -v wanted="${2:-}" -f "$settings_reader" <"$settings"; }

# setting KEY: prints the value as Compose reads it, or nothing if unset.
setting() { settings_file get "$1"; }

# settings_lines: prints KEY=VALUE for each setting, however its line is written.
settings_lines() { settings_file lines; }

# need_readable_settings: for the start of a procedure, which must not stop halfway. GARDENOS_ENV_NAME describes a
# temporary copy to the operator.
need_readable_settings() { settings_file check >&2 || die "nothing was changed: correct ${GARDENOS_ENV_NAME:-$settings}"; }

# setting_or KEY DEFAULT
setting_or() { setting "$1" | grep . || echo "$2"; }

# plain VALUE: whether Compose and these scripts read the value from the settings exactly as it is written.
plain() { [[ ! $1 =~ [\"\'\`\\\$] && ! $1 =~ ^[[:space:]] && ! $1 =~ [[:space:]]($|#) && $1 != *$'\n'* ]]; }

# read_settings: caches the file, for scripts that read many settings and change none.
declare -A value_of=()
read_settings() {
    local lines line
    lines=$(settings_file values)
    while IFS= read -r line; do
        line=${line#* }
        [ -z "$line" ] || value_of[${line%%=*}]=${line#*=}
    done <<<"$lines"
    # shellcheck disable=SC2317 # replaces the function above
    setting() { printf '%s' "${value_of[$1]:-}"; }
}

# profile NAME...: whether COMPOSE_PROFILES has one of these.
profile() {
    local name profiles
    profiles=$(setting COMPOSE_PROFILES)
    profiles=,${profiles// /},
    for name in "$@"; do [[ $profiles != *,$name,* ]] || return 0; done
    return 1
}

# started PART: whether COMPOSE_PROFILES starts this one of Supabase's services. Studio does not work without meta.
started() { profile supabase "$1" || { [ "$1" = meta ] && profile studio; }; }

# part_address PART: prints the address of a Supabase service or of its replacement, or nothing if it is disabled.
part_address() {
    local other
    other=$(setting "${1^^}_ADDRESS")
    if [ -n "$other" ]; then printf '%s' "$other" && return; fi
    started "$1" || return 0
    case $1 in
        auth) echo auth:9999 ;;
        rest) echo rest:3000 ;;
        realtime) echo realtime:4000 ;;
        storage) echo storage:5000 ;;
        meta) echo meta:8080 ;;
        studio) echo studio:3000 ;;
    esac
}

# refuse_earlier_release: only version 0.6.0 hands the backups over from the timers to the agents, and then removes these files.
refuse_earlier_release() {
    [[ ! -e $stack/runtime/postgres-1/40-backup.yml && ! -e $stack/runtime/postgres-1/restore-wal ]] ||
        die "this stack is older than version 0.6.0, or its update to 0.6.0 is unfinished, so nothing was changed. Complete an update with the files of 0.6.0 (git checkout 94ee1563), and then update again: docs/upgrading.md"
}

# parts: prints the enabled components.
parts() {
    local part
    for part in auth rest realtime storage meta studio; do [ -z "$(part_address "$part")" ] || echo "$part"; done
}

# supabase_services: prints the enabled Supabase containers, dependencies first.
supabase_services() {
    local part
    for part in auth rest realtime storage meta studio; do
        ! started "$part" || echo "$part"
        [ "$part" != storage ] || ! started storage || echo imgproxy
    done
    ! profile supabase auth rest realtime storage meta studio gateway tls || echo gateway
    ! profile tls || echo front
}

# public_url: prints the gateway's URL for browsers. All links are built from it.
public_url() {
    local url port
    url=$(setting SUPABASE_PUBLIC_URL)
    # The default of earlier templates counts as unset.
    case $url in
        '' | https://gardenos.example.org)
            url=https://$(setting PUBLIC_HOST)
            port=$(setting PUBLIC_HTTPS_PORT)
            case $port in '' | 443) ;; *) ! profile tls || url+=:$port ;; esac
            ;;
    esac
    printf '%s' "${url%/}"
}

# public_certificate: prints the source of the public certificate: `acme`, `own`, or a path.
public_certificate() {
    local wanted host
    wanted=$(setting PUBLIC_CERTIFICATE)
    if [ -n "$wanted" ]; then printf '%s' "$wanted" && return; fi
    host=$(setting PUBLIC_HOST)
    # ACME is not used for IP addresses or reserved names (RFC 2606, 6761, 6762, 8375).
    case $host in
        *.local | *.localhost | *.internal | *.lan | *.home | *.corp | *.home.arpa | *.test | *.invalid | *.example | *.example.* | example.*) echo own ;;
        *.*[!0-9.]*) echo acme ;;
        *) echo own ;;
    esac
}

# set_setting KEY VALUE: changes the line, or adds it. The value stays off command lines, which everybody
# on the host can read.
set_setting() {
    local new
    [ -e "$settings" ] || die "$settings is missing; run scripts/make-secrets first"
    new=$(mktemp "$settings.XXXXXX")
    NEW_VALUE=$2 settings_file set "$1" >"$new" || { rm "$new" && die "cannot change $1 in $settings"; }
    mv "$new" "$settings"
}

# place FILE MODE: replaces FILE atomically with standard input, for the containers' group, and reports a change.
place() {
    local file=$1 mode=$2 new text
    # The dot preserves trailing newlines.
    text=$(cat && echo .)
    if [ -e "$file" ] && [ "$text" = "$(cat "$file" && echo .)" ]; then return; fi
    new=$(mktemp "$file.XXXXXX")
    printf '%s' "${text%.}" >"$new"
    chgrp "$gardenos_gid" "$new"
    chmod "$mode" "$new"
    mv "$new" "$file"
    say "wrote ${file#"$stack"/}"
}

# place_dir DIR MODE: a directory for the containers' group.
place_dir() {
    mkdir -p "$1"
    chgrp "$gardenos_gid" "$1"
    chmod "$2" "$1"
}

# memory_mb MemTotal|MemAvailable
memory_mb() { awk -v name="$1:" '$1 == name {print int($2 / 1024)}' /proc/meminfo; }

# container SERVICE: prints the container's name. Realtime takes its tenant from the first label.
container() {
    [ "$1" != realtime ] || printf realtime-dev.
    printf 'gardenos-%s-prod' "$1"
}

no_docker() { die "Docker does not respond"; }

# docker_lists ARGUMENT...: whether `docker` with these arguments prints anything. Exits if it fails.
docker_lists() {
    local found
    found=$(docker "$@") || no_docker
    [ -n "$found" ]
}

# is_up SERVICE [OPTION...]: whether `docker ps` with these options lists its container.
is_up() { docker_lists ps -q --filter "name=^$(container "$1")\$" "${@:2}"; }

# of_project NAME: prints the full name of a volume or a network.
of_project() { printf '%s_%s' "$(setting COMPOSE_PROJECT_NAME)" "$1"; }

etcd_members() { if profile etcd3; then echo 1 2 3; else echo 1; fi; }
etcd_answers() { docker exec "$(container "etcd-$1")" etcdctl --command-timeout=3s --endpoints=https://127.0.0.1:2379 endpoint health; }

# in_etcd ARGUMENT...: runs etcdctl in the first member that can carry it out.
in_etcd() {
    local n
    for n in $(etcd_members); do
        ! docker exec "$(container "etcd-$n")" etcdctl --endpoints=https://127.0.0.1:2379 "$@" </dev/null 2>/dev/null || return 0
    done
    die "etcd does not respond: start it with scripts/compose up -d $(etcd_members | sed 's/[123]/etcd-&/g')"
}

# cluster_key NAME: prints the value, or nothing if etcd lacks the key.
cluster_key() { in_etcd get --print-value-only "/service/gardenos/$1"; }
forget_cluster() { in_etcd del --prefix /service/gardenos/ >/dev/null; }

# remember_config: call it before forget_cluster, so that the next cluster starts with what `gardenctl edit-config` has
# set. Its slots wait for apply_config, or their consumers would receive all restored rows as new ones.
remember_config() {
    local n config
    # After an interruption, etcd has the configuration of an incomplete cluster.
    config=$(cat "$stack/runtime/kept-config.json" 2>/dev/null) || config=$(cluster_key config)
    [ -n "$config" ] || return 0
    place "$stack/runtime/kept-config.json" 600 <<<"$config" >/dev/null
    config=$(/usr/bin/python3 -c 'import json, sys
later = {"pause", "slots", "permanent_slots", "permanent_replication_slots"}
print(json.dumps({"bootstrap": {"dcs": {key: value for key, value in json.load(sys.stdin).items() if key not in later}}}, ensure_ascii=False))' <<<"$config")
    for n in 1 2 3; do place "$stack/runtime/postgres-$n/55-kept-config.yml" 640 <<<"$config" >/dev/null; done
}

# apply_config LEADER_CONTAINER: stores the remembered configuration exactly, without the defaults of a new cluster.
apply_config() {
    [ -e "$stack/runtime/kept-config.json" ] || return 0
    docker exec -i "$1" gardenctl edit-config gardenos --force --allow-invalid --quiet --replace - <"$stack/runtime/kept-config.json" >/dev/null ||
        die "the cluster does not accept its configuration, which is in $stack/runtime/kept-config.json"
    rm -f "$stack"/runtime/postgres-[123]/55-kept-config.yml "$stack/runtime/kept-config.json"
}

# leader: prints the service name of the node that leads; fails when there is none.
leader() {
    local n
    for n in 1 2 3; do
        if rest "$n" /primary >/dev/null 2>&1; then
            printf 'postgres-%s' "$n"
            return
        fi
    done
    return 1
}

# leader_container: prints the name of the leader's container. A busy leader may miss a request, so this waits.
leader_container() {
    local leads
    wait_until 30 find_leader && container "$leads"
}
find_leader() { leads=$(leader); }

# no_leader: exits with the likely cause.
no_leader() {
    docker_lists ps -q --filter 'name=^gardenos-postgres-[123]-prod$' ||
        die "no node is running. Wait for a deployment in progress, or repeat one that has failed or was only rehearsed; otherwise run $stack/scripts/compose up -d on the server"
    die "the cluster has no leader. Wait for a running deployment or failover, or run $stack/scripts/compose logs postgres-1 postgres-2 postgres-3 on the server"
}

# rest N PATH: prints the response of node N's REST API, requested inside its container.
rest() {
    docker exec "$(container "postgres-$1")" curl -fsS --max-time 3 --cacert /etc/gardenos/certs/ca.crt "https://localhost:8008$2"
}

# backup_state EXPRESSION [ARGUMENT]: prints a Python expression of `state`, the leader's response to GET /backup.
backup_state() {
    local leads
    wait_until 30 find_leader || no_leader
    rest "${leads#postgres-}" /backup | /usr/bin/python3 -c "import json, sys; state, argument = json.load(sys.stdin), sys.argv[1]; print($1)" "${2:-}"
}

# reload_nodes: makes the running agents of this stack read their files again. See scripts/reload for the signal.
# It only warns, because its callers have written the files and must finish.
reload_nodes() {
    local names name
    command -v docker >/dev/null || return 0
    names=$(docker ps -q --filter 'name=^gardenos-postgres-[123]-prod$' --filter "label=com.docker.compose.project=$(setting COMPOSE_PROJECT_NAME)") ||
        warn "Docker does not respond, so the nodes have not read their changed settings: if they run, use scripts/reload"
    for name in $names; do
        docker exec "$name" bash -c 'kill -HUP 1' </dev/null || warn "a node has not read its changed settings: run scripts/reload"
    done
}

# whole: succeeds if there is one leader and two streaming standbys.
whole() {
    local n
    leader >/dev/null || return
    for n in 1 2 3; do
        ! rest "$n" /cluster 2>/dev/null | grep -o '"state": *"streaming"' | grep -c . | grep -qx 2 || return 0
    done
    return 1
}

# image_major IMAGE: prints its major version of PostgreSQL.
image_major() { docker run --rm --network none --entrypoint postgres "$1" --version </dev/null | sed -E 's/^[^0-9]*([0-9]+).*/\1/'; }

# connection_limit N: prints max_connections of node N.
connection_limit() { docker exec "$(container "postgres-$1")" psql -U postgres -XAtq -d postgres -c 'show max_connections' </dev/null; }

# wait_whole SECONDS
wait_whole() {
    wait_until "$1" whole || die "the cluster does not have a leader and two streaming standbys after $1 s without progress; see scripts/compose ps, docker logs gardenos-postgres-N-prod"
}

# poolers: the value of garden.poolers for the stack's PgBouncer, as JSON.
poolers() {
    local name
    name=$(setting POSTGRES_DB)
    printf '[{"console": "pgbouncer:6432", "databases": ["%s"], "probe": "haproxy:5000"}]' "${name:-postgres}"
}

# bound KEY: prints the local address for ports that are published with this BIND_ setting.
bound() { setting "$1" | grep . | grep -vxF 0.0.0.0 || echo 127.0.0.1; }

# deletion_delay: prints the minutes for which a deleted file is kept.
deletion_delay() {
    setting_or STORAGE_DELETE_AFTER_MINUTES 60 | grep -xE '[1-9][0-9]{0,8}' ||
        die "STORAGE_DELETE_AFTER_MINUTES is '$(setting STORAGE_DELETE_AFTER_MINUTES)': expected a whole number, at least 1"
}

# repository_path: prints the path of the backups in the bucket.
repository_path() { setting BACKUP_S3_PATH | grep . || echo /gardenos; }

# unused_repository_path [PATH]: pgBackRest rejects a repository of another cluster, and the bucket's content is never deleted.
# shellcheck disable=SC2120 # most callers continue the present path
unused_repository_path() {
    local path
    path=${1:-$(repository_path)}
    echo "${path%-????????T??????Z}-$(date -u +%Y%m%dT%H%M%SZ)"
}

# use_repository PATH: call it while the nodes are stopped, so that no WAL reaches the other cluster's repository.
use_repository() {
    set_setting BACKUP_S3_PATH "$1"
    "$stack/scripts/configure" </dev/null >/dev/null
    say "the backups are now in $1: run deploy-gardenos-prod-to-hetzner.sh --save-secrets on your machine afterwards"
}

# storage_tenant: prints the directory of the uploaded files in Storage's volume.
storage_tenant() { echo "$(setting_or STORAGE_BUCKET gardenos)/$(setting_or STORAGE_TENANT gardenos)"; }

# cron_database: prints the only database in which pg_cron can be created.
cron_database() { setting_or CRON_DATABASE "$(setting_or POSTGRES_DB postgres)"; }

# recovery_digest: prints a digest of the settings whose saved copy must be current for a recovery.
recovery_digest() { settings_lines | grep -E '^(BACKUP_(TYPE|S3_|CIPHER)|STORAGE_S3_|PG_MAJOR|JWT_SECRET|POSTGRES_PASSWORD|VAULT_ROOT_KEY=.)' | sha256sum; }

# Any other search_path would let the owner of a schema replace operators and functions, and run code as the superuser.
safe_path='-c search_path=pg_catalog,pg_temp'

# password_statements: prints the psql script that gives the roles the passwords of the settings, in one transaction.
password_statements() {
    local role
    printf "\\\\set password_postgres '%s'\n" "$(setting POSTGRES_PASSWORD)"
    printf "\\\\set password_replicator '%s'\n" "$(setting REPLICATION_PASSWORD)"
    printf "\\\\set password_rewinder '%s'\n" "$(setting REWIND_PASSWORD)"
    cat "$stack/runtime/postgres-1/role-passwords.psql"
    echo 'begin;'
    for role in postgres replicator rewinder supabase_admin authenticator supabase_auth_admin supabase_storage_admin \
        supabase_functions_admin pgbouncer gardenos_monitor; do
        printf "alter role %s password :'password_%s';\n" "$role" "$role"
    done
    # These roles exist only after developer-settings has run.
    for role in developer developer_rw developer_full; do
        printf "\\\\set password_developer '%s'\n" "$(setting "${role^^}_PASSWORD")"
        printf '%s\n' "select format('alter role %I password %L', rolname, :'password_developer')" \
            "from pg_roles where rolname = 'gardenos_$role' \\gexec"
    done
    echo 'commit;'
}
password_options="$safe_path -c log_statement=none -c log_min_duration_statement=-1 -c log_min_error_statement=panic"

# apply_passwords CONTAINER [PGOPTIONS]: standard input keeps the passwords off command lines. The socket needs none.
apply_passwords() {
    password_statements | docker exec -i -e "PGOPTIONS=$password_options ${2:-}" "$1" psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d postgres -f -
}
