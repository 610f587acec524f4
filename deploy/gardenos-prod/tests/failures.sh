# shellcheck shell=bash
# Checks of deploy/gardenos-prod/test that need no container: the deployment on a slow, small or failing host. Sourced.
# shellcheck disable=SC2154,SC2016 # project, work and stack are set by the test; for the inner shells

failure_checks() {
    unlocks_first
    stops_late_containers
    names_missing_primary
    names_stopped_nodes
    names_failing_docker
    stops_at_failing_queries
    drops_misspelt_extension
    waits_while_there_is_progress
    counts_available_memory
    rollback_outlasts_an_election
    replaces_sources
    installs_what_is_built
    names_wrong_architecture
    refuses_compose_without_profiles
    ignores_unfinished_uploads
    copies_service_settings
    certifies_ssh_host
    finds_cron_elsewhere
    asks_before_deleting_a_used_cluster
    echo "    a failed deployment unlocks the old database first, and errors name their cause"
}

# reports TEXT COMMAND...
reports() {
    local output
    output=$("${@:2}" 2>&1 </dev/null) || true
    [[ $output == *"$1"* ]] || die "'$1' is missing from: $output"
}

# on_mock_host SCRIPT: runs it with the functions of the deployment's steps.
on_mock_host() {
    bash -euo pipefail -c 'for file in "$0"/scripts/lib.sh "$0"/host/*.sh; do var=$2; source "$file"; done
        received=$var/received base=$var/base settings=$var/settings state=$var/state; eval "$1"' "$stack" "$1" "$(mktemp -d -p "$work")"
}

# Stopping the new stack can take minutes, during which applications must be able to write.
unlocks_first() {
    reports $'unlocked\nstopped' on_mock_host 'WITHOUT_OLD=yes; close() { echo stopped; }
        exec 6>"$var/hold.lock"; flock 6; { sleep 1; echo unlocked; } & exec 6>&-; after_failure etcd'
}

# Each attempt takes ten seconds of the shell's clock, and the twentieth succeeds.
waits_while_there_is_progress() {
    local wait='n=0; sleep() { SECONDS=$((SECONDS + 10)); }; ready() { [ $((++n)) = 20 ]; }; slowdown() { echo "${load:-1}"; }
        docker() { case $1 in ps) echo node starting ;; logs) echo "attempt $n has failed" ;; exec) echo $((n * ${growth:-0})) ;; esac; }; until_true 60 ready ready'
    reports 'timed out' on_mock_host "$wait"
    reports 'ready: after' on_mock_host "growth=1; $wait"
    reports 'ready: after' on_mock_host "load=15; $wait"
}

counts_available_memory() {
    local host='MODE=deploy WITHOUT_SUPABASE=no; memory_mb() { if [ "$1" = MemTotal ]; then echo 7800; else echo "$free"; fi; }'
    reports '1352 MB too little' on_mock_host "$host; free=3000; check_memory"
    reports 'NODES_MEMORY_MB=2952' on_mock_host "$host"'; free=5000; touch "$settings"; fit_memory'
    reports 'bad=0' on_mock_host "$host"'; free=3000; mkdir "$received"; echo NODES_MEMORY_MB=2304 >"$received/settings"; check_memory; echo "bad=$bad"'
}

replaces_sources() {
    reports 'sources: new.rs.' on_mock_host 'BUILD=yes MODE=deploy; mkdir -p "$received" "$base/proto"; cd "$received"
        mkdir -p "${sources[@]}" deploy/{gardenos-prod,monitoring,Dockerfile,docker}; touch "$base/proto/deleted.rs" proto/new.rs
        install_files; echo "sources: $(find "$base/proto" -type f -mtime 0 -printf %f)."'
}

installs_what_is_built() {
    local path installed
    installed=$(on_mock_host 'echo " ${sources[*]} deploy/docker deploy/monitoring deploy/gardenos-prod "')
    while read -r path; do
        [[ $installed == *" $path "* ]] || die "the Dockerfile copies $path, which is not installed on the host"
    done < <(grep -oP '^COPY \K(deploy/)?[\w.-]+' "$project/deploy/Dockerfile" | grep -v '^--')
}

certifies_ssh_host() {
    reports 'EXTRA_CERT_NAMES=db.example.org,192.0.2.7.' on_mock_host 'printf "%s\n" PUBLIC_HOST=crm.example.org EXTRA_CERT_NAMES=db.example.org >"$settings"
        PUBLIC_HOST=192.0.2.7; name_ssh_host; name_ssh_host; echo "$(tail -n 1 "$settings")."'
}

finds_cron_elsewhere() {
    reports 'cron.database_name=postgres' on_mock_host 'printf "%s\n" POSTGRES_DB=crm CRON_DATABASE=postgres >"$settings"
        image=node; docker() { echo "$*" >&2; }; start_scratch'
}

asks_before_deleting_a_used_cluster() {
    local host='MODE=deploy WITHOUT_OLD=no; touch "$var/restore-began"; show() { check_rolled_back; echo "bad=$bad"; }'
    reports bad=0 on_mock_host "$host; ASK=no YES=no; show"
    reports bad=1 on_mock_host "$host"'; ASK=no YES=no; echo dump >"$var/rolled-back"; show'
    reports bad=1 on_mock_host "$host"'; ASK=no YES=yes; touch "$var/rolled-back"; show'
    reports bad=1 on_mock_host "$host"'; ASK=no YES=yes WITHOUT_OLD=yes; echo dump >"$var/rolled-back"; show'
    reports 'its dump stays in dump' on_mock_host "$host"'; ASK=yes YES=no; echo dump >"$var/rolled-back"; show'
}

# The leader is in recovery for this many checks, each of which takes ten seconds of the shell's clock.
rollback_outlasts_an_election() {
    local host='setting() { :; }; forget() { :; }; docker() { :; }; slowdown() { echo 1; }; sleep() { SECONDS=$((SECONDS + 10)); }
        target_sql() { echo >>"$var/checks"; if [ "$(wc -l <"$var/checks")" -gt "$checks" ]; then echo f; else echo t; fi; }'
    reports 'can be dumped' on_mock_host "$host; checks=2; end_writes leader; echo can be dumped"
    reports 'the leader has just changed' on_mock_host "$host; checks=99; end_writes leader"
}

names_wrong_architecture() {
    reports '--platform linux/amd64' on_mock_host 'docker() { if [ "$1" = image ]; then echo arm64; else echo amd64; fi; }; check_image node'
}

# Debian 11 has docker-compose 1.25.
refuses_compose_without_profiles() {
    local host='with_apt() { :; }; systemctl() { :; }; docker() { [ "$1" != compose ] || [ "$plugin" = yes ]; }
        docker-compose() { [ "$old" = no ] || ! grep -q profiles; }; show() { step_docker; echo accepted; }'
    reports 'install Compose 2' on_mock_host "$host; plugin=no old=yes; show"
    reports accepted on_mock_host "$host; plugin=no old=no; show"
    reports accepted on_mock_host "$host; plugin=yes old=yes; show"
}

ignores_unfinished_uploads() { reports /stub/stub on_mock_host 'mkdir -p "$var"/{stub/stub,multiparts/1}; tenant "$var"'; }

# The settings file cannot hold the password, and the operator's own value wins.
copies_service_settings() {
    reports "SITE_URL=mine PGRST_DB_SCHEMAS=sales SMTP_HOST=smtp.example.org GOTRUE_SMTP_PASS='a\$b' GOTRUE_EXTERNAL_GOOGLE_SECRET='c d'." on_mock_host '
        docker() { printf "%s\0" PGRST_DB_SCHEMAS=sales GOTRUE_{SITE_URL=old,SMTP_HOST=smtp.example.org,SMTP_PASS=a\$b,JWT_SECRET=old,EXTERNAL_GOOGLE_{SECRET="c d",REDIRECT_URI=old}}; }
        echo SITE_URL=mine >"$settings"; copy_service_settings "$var/auth.env"; echo "$(cat "$settings" "$var/auth.env" | paste -sd " ")."'
}

# The second container appears while the first one stops.
stops_late_containers() {
    RUNNING=$work/running on_mock_host 'staged() { :; }; forget() { :; }; setting() { :; }
        docker() { case $* in ps*) cat "$RUNNING" ;; *first) echo second >"$RUNNING" ;; *) : >"$RUNNING" ;; esac; }
        echo first >"$RUNNING"; close' >/dev/null
    [ ! -s "$work/running" ] || die "a container that was starting survives the stop of the new stack"
}

names_missing_primary() {
    local mocks='until_true() { exit 1; }; supabase_services() { echo auth; }; copy_files() { :; }; up() { :; }; WITHOUT_SUPABASE=no'
    reports 'the new cluster accepts no writes' on_mock_host "$mocks; writable() { false; }; step_supabase"
    reports 'scripts/compose logs auth' on_mock_host "$mocks; writable() { true; }; step_supabase"
}

names_stopped_nodes() {
    reports 'no node is running' bash -c 'source "$0/scripts/lib.sh"; docker() { :; }; no_leader' "$stack"
}

# Each script would otherwise act as if there were no containers or volumes.
names_failing_docker() {
    local script output host='docker() { return 1; }; touch "$settings"; MODE=deploy WITHOUT_OLD=yes WITHOUT_SUPABASE=no SIGN_UPS=
        taken() { :; }; ss() { echo LISTEN; }; staged() { :; }; known_files() { echo 1; }; stack=$var
        for name in choose_parts name_ssh_host remove_half_replaced; do eval "$name() { :; }"; done
        application_database() { echo crm; }; up() { exit; }; change() { [ "$1" = POSTGRES_DB ] || [ -z "$2" ] || echo "continued: $*"; }'
    for script in no_leader close step_etcd 'WITHOUT_OLD=no; check_files' 'MODE=recover; rm "$settings"; check_mode' \
        'echo COMPOSE_PROFILES=etcd3,tls >"$settings"; public_ports' step_settings 'taken() { false; }; step_settings' \
        'mkdir "$previous"; echo "etcd-1 etcd 1" >"$previous/containers"; previous_images' \
        'source "$0/scripts/extensions.sh"; echo CUSTOM_EXTENSIONS=pg_net >"$settings"; stack=$0; yml=$(extensions_yml crm)'; do
        if output=$(on_mock_host "$host; $script" 2>&1 </dev/null) || [ "$output" != 'error: Docker does not respond' ]; then
            die "a failing Docker does not stop '$script': $output"
        fi
    done
    reports 'Docker does not respond, so the nodes have not read their changed settings' on_mock_host "$host; reload_nodes"
    # After a rehearsal, the old server's container must not be overlooked.
    reports WITHOUT_OLD=no on_mock_host 'docker() { return 1; }; id() { false; }; taken() { false; }; superuser() { false; }
        OLD_CONTAINER= OLD_PORT= OLD_USER= WITHOUT_OLD=no; touch "$state"; mkdir "$var/backup"; detect_old; echo "WITHOUT_OLD=$WITHOUT_OLD"'
}

# An old server with the databases crm and postgres, of which only crm has Supabase's tables and extensions. The queries
# that match the pattern `fails` get no connection.
mock_old_server='MODE=deploy WITHOUT_OLD=no WITHOUT_SUPABASE=no SIGN_UPS= LEAVE_OUT= OLD_FILES=$var/files ASK=no BUILD=no here=$0/host stack=$var
    mkdir -p "$OLD_FILES/stub/stub" "$received"; touch "$settings" "$state"; fails=nothing
    old_sql() {
        case "$1: $2" in
            $fails) echo "too many clients" >&2 && return 2 ;;
            *"select datname"*) printf "%s\n" crm postgres ;;
            crm*to_regclass*) echo "${tables:-t}" ;;
            *to_regclass*) echo f ;;
            crm*count*) echo 3 ;;
            *count*) return 1 ;;
            crm*"select extname"*) echo pgjwt ;;
            crm*pg_extension*) echo crm ;;
        esac
    }
    skip() { local name; for name; do eval "$name() { :; }"; done; }
    skip docker in_files storage_tenant create_storage_volume in_old_databases old_facts old_settings old_vault_key check_image
    skip custom_libraries pull_supabase choose_parts public_ports compare_migrations first_settings
    name_ssh_host() { echo "went on" && exit; }'

# stops_at PATTERN SCRIPT: the script must end with an error of its own, or with a finding.
stops_at() {
    local output
    if output=$(on_mock_host "$mock_old_server; fails='$1'; $2"'; exit "$bad"' 2>&1 </dev/null) ||
        [[ $output != *'error: '*@(cannot read|cannot be listed)* ]]; then
        die "a failing query '$1' does not stop '$2': $output"
    fi
}

stops_at_failing_queries() {
    local query script
    reports '[3]' on_mock_host "$mock_old_server"'; rows=$(old_rows auth.users); echo "[$rows]"'
    reports '[0]' on_mock_host "$mock_old_server"'; tables=f; rows=$(old_rows auth.users); echo "[$rows]"'
    reports '[0]' on_mock_host "$mock_old_server"'; old_databases() { :; }; rows=$(old_rows auth.users); echo "[$rows]"'
    reports 'uploaded files from' on_mock_host "$mock_old_server; copy_files"
    for query in '*select datname*' 'crm*to_regclass*' 'crm*count*'; do
        for script in copy_files check_files check_signups; do stops_at "$query" "$script"; done
    done
    for query in '*select datname*' 'crm*select extname*'; do
        for script in check_extensions step_images; do stops_at "$query" "$script"; done
    done
    for query in '*select datname*' 'crm*to_regclass*'; do
        for script in 'skip keep_vault_key old_cron_database; step_settings' check_versions 'skip read_old_services database_changes address_changes auth_changes service_changes
            skip check_dependents check_new_users copy_service_settings; list_changes'; do stops_at "$query" "$script"; done
    done
    for query in '*select datname*' 'crm*pg_cron*'; do
        stops_at "$query" 'echo POSTGRES_DB=crm >"$settings"; skip keep_vault_key; step_settings'
    done
    for query in '*select datname*' 'crm*supabase_vault*'; do
        for script in keep_vault_key 'skip missing_extensions; check_extensions'; do stops_at "$query" "$script"; done
    done
    stops_at '*select datname*' 'skip queries; database_changes'
    stops_at '*pg_database_size*' check_disk
    stops_at 'postgres: ' 'skip detect list_changes questions check_{release,settings,system,mode,old,rolled_back,memory,disk,ports}; check'
}

drops_misspelt_extension() {
    reports '--leave-out pg_net,pgjwt' on_mock_host 'old_sql() { printf "pg_net\npgjwt\n"; }; LEAVE_OUT=pg_net,pgjtw; about_extensions pgjwt'
}
