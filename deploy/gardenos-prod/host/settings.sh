# shellcheck shell=bash
# The step that creates .env.production and adapts it to the host.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# chosen KEY: prints the value from the host's settings or, before the first run, from those that were sent.
chosen() { if [ -r "$settings" ]; then setting "$1"; else settings=$received/settings setting "$1"; fi; }

# change KEY VALUE: updates the setting if it differs.
change() {
    [ "$(setting "$1")" = "$2" ] || {
        set_setting "$1" "$2"
        say "$1=$2"
    }
}

# application_database: prints the old database that Supabase's services will use: the database with Auth's users, or
# else the only database other than `postgres`.
application_database() {
    local database databases exists others=()
    if [ "$WITHOUT_OLD" = no ]; then
        databases=$(old_databases) || die "the old databases cannot be listed"
        while IFS= read -r database <&3 && [ -n "$database" ]; do
            exists=$(old_sql "$database" "select to_regclass('auth.users') is not null") || die "cannot read whether the old database $database has Auth's users"
            if [ "$exists" = t ]; then printf '%s' "$database" && return; fi
            [ "$database" = postgres ] || [[ ! $database =~ ^[A-Za-z0-9._~-]+$ ]] || others+=("$database")
        done 3<<<"$databases"
    fi
    if [ "${#others[@]}" -eq 1 ]; then printf '%s' "${others[0]}"; else echo postgres; fi
}

# old_cron_database: prints the old database that has pg_cron, if there is one.
old_cron_database() { each_old_database old_sql "select current_database() from pg_extension where extname = 'pg_cron'"; }

# name_ssh_host: developers' machines connect to the name that they use for ssh, and verify it.
name_ssh_host() {
    local names
    names=$(setting EXTRA_CERT_NAMES)
    [[ $PUBLIC_HOST =~ ^[A-Za-z0-9._-]+$ && ,$(setting PUBLIC_HOST),${names// /}, != *,$PUBLIC_HOST,* ]] || return 0
    change EXTRA_CERT_NAMES "${names:+$names,}$PUBLIC_HOST"
}

# choose_parts: removes Supabase's profiles for --without-supabase, and restores them in a later run without it.
choose_parts() {
    local theirs='supabase|auth|rest|realtime|storage|meta|studio|gateway|tls' profiles chosen others
    profiles=$(setting COMPOSE_PROFILES | tr -d ' ' | tr , '\n')
    chosen=$(grep -xE "$theirs" <<<"$profiles" | paste -sd , || true)
    others=$(grep . <<<"$profiles" | grep -vxE "$theirs" | paste -sd , || true)
    if [ "$WITHOUT_SUPABASE" = yes ]; then
        [ -z "$chosen" ] || echo "$chosen" >"$var/without-supabase"
        change COMPOSE_PROFILES "$others"
        say "Supabase's services are left out"
    elif [ -z "$chosen" ]; then
        chosen=$(cat "$var/without-supabase" 2>/dev/null || echo supabase)
        change COMPOSE_PROFILES "${others:+$others,}$chosen"
    fi
}

# public_ports: an existing web server keeps ports 80 and 443, and can forward to the gateway.
public_ports() {
    local pair port
    profile tls || return 0
    for pair in PUBLIC_HTTP_PORT=80 PUBLIC_HTTPS_PORT=443; do
        port=$(setting_or "${pair%%=*}" "${pair#*=}")
        if taken "$port" && ! ours "$port"; then
            say "port $port is taken by $(ss -Hltnp "sport = :$port" | awk '{print $NF; exit}'): that server must forward $(public_url) to the gateway"
            change COMPOSE_PROFILES "$(setting COMPOSE_PROFILES | tr , '\n' | grep -vx tls | paste -sd ,)"
            return
        fi
    done
}

# other_ports: prints KEY=PORT for the gateway and Studio if their default ports are in use, as by an old Supabase.
other_ports() {
    local pair
    for pair in GATEWAY_PORT=8000 STUDIO_PORT=3001; do
        if [ -z "$(chosen "${pair%%=*}")" ] && taken "${pair#*=}" && ! ours "${pair#*=}"; then echo "${pair%%=*}=1${pair#*=}"; fi
    done
}

# fit_memory: by default the nodes get half of the memory, which may be more than is free, or less than they need.
fit_memory() {
    local half spare
    half=$(($(memory_mb MemTotal) / 2)) spare=$(spare_memory_mb)
    [ -z "$(setting NODES_MEMORY_MB)" ] || return 0
    if [ "$half" -lt "$nodes_min_mb" ] || [ "$spare" -lt "$nodes_min_mb" ]; then
        change NODES_MEMORY_MB "$nodes_min_mb"
    elif [ "$spare" -lt "$half" ]; then
        change NODES_MEMORY_MB "$spare"
    fi
}

# first_settings FILE: creates the settings from the operator's file, if that exists, or from the template. They appear
# only when they are complete.
first_settings() {
    local final=$settings
    local settings=$final.new
    if [ -e "$1" ]; then cat "$1"; else cat "$here/../.env.production.example"; fi >"$settings"
    fit_memory
    [ "$(setting PUBLIC_HOST)" != gardenos.example.org ] || change PUBLIC_HOST "$PUBLIC_HOST"
    change PG_MAJOR "$PG_MAJOR"
    [ "$(setting POSTGRES_IMAGE)" != gardenos/postgres:15 ] || change POSTGRES_IMAGE "gardenos/postgres:$PG_MAJOR"
    mv "$settings" "$final"
}

wanted_disable_signup() { case $SIGN_UPS in open) echo false ;; closed) echo true ;; *) setting DISABLE_SIGNUP ;; esac; }

step_settings() {
    local n pairs pair cron database
    umask 077
    if [ "$MODE" = recover ]; then
        unpack_secrets
    elif [ ! -e "$settings" ]; then
        first_settings "$var/settings"
    elif [ "$var/settings" -nt "$settings" ]; then
        say "warning: --settings applies to the first run only; make the change in $settings on the host, and run this again"
    fi
    if moving; then copy_service_settings "$stack/auth.env"; fi
    change DISABLE_SIGNUP "$(wanted_disable_signup)"
    choose_parts
    public_ports
    if [ -z "$(setting POSTGRES_DB)" ]; then
        database=$(application_database)
        change POSTGRES_DB "$database"
    fi
    if moving && [ -z "$(setting CRON_DATABASE)" ]; then
        cron=$(old_cron_database) || die "cannot read which old database has pg_cron"
        [ "${cron:-$(cron_database)}" = "$(cron_database)" ] || change CRON_DATABASE "$cron"
    fi
    if moving; then keep_vault_key; fi
    name_ssh_host
    pairs=$(other_ports)
    for pair in $pairs; do change "${pair%%=*}" "${pair#*=}"; done
    # The old server keeps its port, so the nodes may need other host ports.
    if [ -z "$(setting POSTGRES_1_PORT)" ] && ss -Hltn '( sport = :5432 or sport = :5433 or sport = :5434 )' | grep -q . && ! docker_lists ps -q --filter name=gardenos-postgres; then
        for n in 1 2 3; do change "POSTGRES_${n}_PORT" "2543$((n + 1))"; done
    fi
    "$stack/scripts/prepare" </dev/null >"$var/prepare.log"
    grep -v '^==> \(wrote\|runtime/\)' "$var/prepare.log" | sed 's/^==>/   /'
    say "wrote $(grep -c '^==> wrote' "$var/prepare.log" || true) files in certs and runtime"
    # Links for the systemd units and for operators.
    [ -e /opt/gardenos-prod ] || ln -s "$stack" /opt/gardenos-prod
}
