# shellcheck shell=bash
# Checks that the settings fit together. Sourced by check-settings. Secrets may still be empty, because a deployment
# checks the operator's file before it installs that and generates them.
# shellcheck disable=SC2154 # stack is set by lib.sh
# shellcheck source=deploy/gardenos-prod/scripts/tokens.sh
source "$stack/scripts/tokens.sh"

# likely_mistakes: warns about settings that are valid but probably unintended.
likely_mistakes() {
    local key
    for key in SITE_URL HEARTBEAT_URL; do
        case $(setting "$key") in '' | *://*) ;; *) warn "$key should begin with https:// or http://" ;; esac
    done
    [[ ! $(setting SMTP_HOST) =~ ^[^:]+:[0-9]+$ ]] || warn "SMTP_HOST has a port, which belongs in SMTP_PORT"
    [ -z "$(setting SMTP_USER)" ] || [ -n "$(setting SMTP_PASS)" ] || warn "SMTP_USER is set, and SMTP_PASS is empty"
    [ -z "$(setting STORAGE_S3_BUCKET)" ] || [ -n "$(setting STORAGE_S3_ENDPOINT)" ] ||
        warn "STORAGE_S3_BUCKET has no effect without STORAGE_S3_ENDPOINT: files stay on this server's disk"
    [ -z "$(setting STORAGE_S3_ENDPOINT)" ] || [ "$(setting_or STORAGE_REGION local)" != local ] ||
        warn "STORAGE_REGION is 'local', and also signs the requests to the bucket: most providers need their own region"
    # doctor takes a Prometheus that scrapes the agents for a receiver.
    ! profile monitoring || [ -n "$(setting ALERT_EMAIL)$(setting ALERT_WEBHOOK)$(setting HEARTBEAT_URL)" ] ||
        warn "COMPOSE_PROFILES has monitoring, whose alerts appear only on Prometheus' own page: to be notified, set ALERT_EMAIL, ALERT_WEBHOOK or HEARTBEAT_URL"
    profile etcd3 || [[ $(setting ETCD_INITIAL_CLUSTER) != *,* ]] ||
        warn "COMPOSE_PROFILES without etcd3 starts one member of etcd, and ETCD_INITIAL_CLUSTER names several"
}

# unknown_profiles: a typo would silently omit a component. The override file may define further profiles.
unknown_profiles() {
    local name
    for name in $(setting COMPOSE_PROFILES | tr , ' '); do
        case $name in
            etcd3 | supabase | auth | rest | realtime | storage | meta | studio | gateway | tls | pgbouncer | monitoring) ;;
            *) grep -qsw -- "$name" "$stack/docker-compose.override.yml" || echo "warning: COMPOSE_PROFILES has '$name', which is not a known profile" >&2 ;;
        esac
    done
}

# check_own_ports: those that the stack publishes with every choice of profiles.
check_own_ports() {
    local bind key default port other
    local -A holder=()
    while read -r bind key default; do
        bind=$(setting_or "$bind" 127.0.0.1) port=$((10#$(setting_or "$key" "$default")))
        for other in "${!holder[@]}"; do
            [[ $port != 0 && ${other##* } == "$port" && (${other% *} == "$bind" || "$other $bind " =~ (^| )0[.]0[.]0[.]0\ ) ]] || continue
            die "$key and ${holder[$other]} are both $port: set another port for one of them"
        done
        holder["$bind $port"]=$key
    done < <(sed -nE 's/.*"[$][{](BIND_[A-Z]+):-[^}]*[}]:[$][{]((DATABASE|DATABASE_READ|STATISTICS|POSTGRES_.|AGENT_.)_PORT):-([0-9]+).*/\1 \2 \4/p' "$stack/docker-compose.yml")
}

check_together() {
    local key
    [ -n "${value_of[COMPOSE_PROFILES]+set}" ] ||
        die "the line COMPOSE_PROFILES is missing, so HTTPS and two members of etcd would not start: begin with a copy of .env.production.example"
    if [ "$(setting BACKUP_TYPE)" = s3 ]; then
        for key in BACKUP_S3_{BUCKET,ENDPOINT,REGION,KEY,KEY_SECRET}; do
            [ -n "$(setting "$key")" ] || die "$key is empty, and BACKUP_TYPE is s3"
        done
    fi
    check_own_ports
    # A new host gets openssl after its first check; scripts/configure checks again.
    [ -z "$(parts)" ] || ! command -v openssl >/dev/null || check_api_keys
    likely_mistakes
    unknown_profiles
}
