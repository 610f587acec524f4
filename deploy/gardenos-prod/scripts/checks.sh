# shellcheck shell=bash
# The frequent checks of scripts/watch: what the agents cannot see, and the verdict of doctor. Sourced.
# shellcheck disable=SC2154 # stack and problems are set by watch

# The result of `observe`. `found` has a subject and a text for each problem; one named warning-* does not stop the
# heartbeat. `left_to_agents` has the findings that stop the heartbeat, and that the agents mail.
declare -A found=()
left_to_agents=()

# finding NAME SUBJECT TEXT
finding() { found[${1//[^A-Za-z0-9_-]/-}]=$2$'\n'$3; }

# The agents judge the nodes and etcd.
enabled_services() {
    echo haproxy
    ! profile pgbouncer || echo pgbouncer
    supabase_services
    ! profile monitoring || printf '%s\n' prometheus grafana postgres-exporter-{1,2,3}
}

# check_containers: fails if Docker does not respond.
check_containers() {
    local listed service status
    local -A status_of=()
    if ! listed=$(timeout 60 docker ps -a --filter "label=com.docker.compose.project=$(setting COMPOSE_PROJECT_NAME)" \
        --filter label=com.docker.compose.oneoff=False --format '{{.Label "com.docker.compose.service"}} {{.Status}}' 2>&1); then
        finding docker "Docker does not respond" "$listed"$'\n'"See systemctl status docker."
        return 1
    fi
    while read -r service status; do
        [[ -z $service || $service == etcd-[123] || $service == postgres-[123] ]] || status_of[$service]=$status
    done <<<"$listed"
    for service in $(enabled_services); do
        status=${status_of[$service]:-it has no container}
        unset "status_of[$service]"
        [[ $status == Up*'(healthy)' || $status =~ ^Up[^\(]*$ ]] || broken_container "$service" "$status"
    done
    # The owner's own services may have been stopped on purpose.
    for service in "${!status_of[@]}"; do
        case ${status_of[$service]} in Restarting* | Up*'(unhealthy)') broken_container "$service" "${status_of[$service]}" ;; esac
    done
}

broken_container() { finding "container-$1" "$1 does not work: $2" "See scripts/compose logs $1, and start it with scripts/compose up -d --no-deps $1."; }

# responds PATTERN URL [CURL OPTION...]: whether the status matches. Sets `response` to the status, or to curl's error.
responds() {
    response=$(curl -sS -o /dev/null -w 'status %{http_code}' --max-time 15 "${@:3}" "$2" 2>&1) || { response=${response%%$'\n'*} && return 1; }
    [[ $response =~ status\ ($1)$ ]]
}

# The gateway itself rejects this request, because it has no key.
keyless=/auth/v1/health

# check_gateway: none of these requests reads a table. Meta and Studio have only the checks of their containers.
check_gateway() {
    local gateway part key response
    local -A path_of=([auth]=health [rest]=gardenos_watch [realtime]=api/ping [storage]=status)
    [[ $(supabase_services) == *gateway* ]] || return 0
    gateway=http://$(bound BIND_GATEWAY):$(setting_or GATEWAY_PORT 8000)
    if ! responds 401 "$gateway$keyless"; then
        finding gateway "the gateway does not respond at $gateway" "$response. See scripts/compose logs gateway."
        return
    fi
    # The settings may already have a key that the gateway does not know yet.
    read -r key _ <"$stack/runtime/gateway/keys.map"
    for part in "${!path_of[@]}"; do
        [[ -n $(part_address "$part") && ,$(setting SMOKE_SKIP | tr -d ' '), != *,$part,* ]] || continue
        responds '[234]..' "$gateway/$part/v1/${path_of[$part]}" -H @- <<<"apikey: $key" ||
            finding "service-$part" "$part does not respond through the gateway" "$response. See scripts/compose logs $part, and run scripts/smoke."
    done
    check_public_address
}

check_public_address() {
    local url port response authority=()
    if profile tls; then
        port=$(setting_or PUBLIC_HTTPS_PORT 443)
        # The ACME certificate may not have been issued yet.
        if ! responds 401 "https://$(setting PUBLIC_HOST):$port$keyless" --insecure --connect-to "::$(bound BIND_PUBLIC):$port"; then
            finding public "port $port does not reach the gateway" "$response. See scripts/compose logs front."
            return
        fi
        [ "$(public_certificate)" != own ] || authority=(--cacert "$stack/certs/clients/ca.crt")
    fi
    url=$(public_url)
    [[ $url != https://gardenos.example.org* ]] || return 0
    # Not every server can reach its own public address, so only one that has worked before is a problem.
    if responds 401 "$url$keyless" "${authority[@]}"; then
        echo "$url" >"$problems/public-url"
    elif [ "$url" = "$(cat "$problems/public-url" 2>/dev/null)" ]; then
        finding public "$url does not reach the gateway" "$response. Check DNS, the certificate, and your proxy if you have one."
    else
        warn "$url is not watched, because this server has never reached the gateway there: $response"
    fi
}

check_files_disk() {
    local said size free inodes
    started storage && [ -z "$(setting STORAGE_S3_ENDPOINT)" ] || return 0
    if ! said=$(timeout 60 docker volume inspect -f '{{.Mountpoint}}' "$(of_project storage-data)" 2>&1) ||
        ! said=$(timeout 60 df -BM --output=size,avail,ipcent "$said" 2>&1); then
        finding files-disk-unknown "the free space for uploaded files is unknown" "$said"
        return
    fi
    read -r size free inodes <<<"$(tail -n 1 <<<"$said" | tr -d M%)"
    if [ "$free" -lt 10240 ] && [ $((free * 10)) -lt "$size" ]; then
        finding files-disk "the disk of the uploaded files has only $free MB free" "Enlarge it, or free space: docker system df shows what Docker uses."
    elif [[ $inodes == 9[5-9] || $inodes == 100 ]]; then
        finding files-disk "the disk of the uploaded files has used $inodes % of its inodes" "Enlarge it, or delete files."
    fi
}

# The files are saved after each backup of the database, so this also notices that those have stopped.
check_files_backup() {
    local hours saved
    hours=$(setting_or BACKUP_OVERDUE_HOURS 26)
    if ! saved=$(cat "$stack/runtime/files-saved" 2>/dev/null); then
        [ -s "$problems/first-check" ] || date +%s >"$problems/first-check"
        saved=$(<"$problems/first-check")
    fi
    [ $(($(date +%s) - ${saved:-0})) -lt $((hours * 3600)) ] ||
        finding files-backup "the uploaded files have no backup of the last $hours hours" \
            "They are saved after each backup of the database. See scripts/backup info and systemctl status gardenos-files.timer, and run scripts/backup diff."
}

# as_lines: turns doctor's JSON into lines of RESULT, CHECK and FINDING with tabs between them, the worst first.
as_lines() {
    PYTHONUTF8=1 /usr/bin/python3 -c 'import json, sys
rows = sorted(json.load(sys.stdin), key=lambda row: ["FAIL", "WARN", "SKIP", "OK"].index(row["result"]))
for row in rows: print(row["result"], row["check"], " ".join(row["finding"].split()), sep="\t")
sys.exit(not rows)' 2>/dev/null
}

# agents_mail N LINES: whether the agents have the present mail settings, run their checks, and can deliver. An agent of
# 0.6.0 has no check `notifications`.
agents_mail() {
    [ -s "$stack/runtime/postgres-1/send-alert" ] && alerts_are_applied && [[ $2 == *$'\tnotifications\t'* ]] &&
        ! grep -qP '^(WARN|FAIL)\t(notifications|diagnosis)\t' <<<"$2" && rest "$1" /liveness >/dev/null 2>&1
}

check_cluster() {
    local n status json lines='' errors=''
    for n in 1 2 3; do
        status=0
        json=$(timeout 120 docker exec "$(container "postgres-$n")" gardenctl doctor gardenos --format json 2>"$problems/doctor.log" </dev/null) || status=$?
        ! lines=$(as_lines <<<"$json") || break
        errors+="postgres-$n, status $status: $(tail -n 3 "$problems/doctor.log")"$'\n' lines=''
    done
    if [ -z "$lines" ]; then
        finding cluster "no node can check the cluster" "${errors}See scripts/compose ps, and scripts/compose logs postgres-1 postgres-2 postgres-3."
    elif agents_mail "$n" "$lines"; then
        each_finding leave_to_agents "$status" "$lines"
    else
        each_finding take_over "$status" "$lines"
    fi
}

# each_finding COMMAND STATUS LINES: calls COMMAND with doctor|warning, the result, the check and the finding.
each_finding() {
    local result check text is_explained=no
    while IFS=$'\t' read -r result check text; do
        case $result,$check in
            # A pause, a lost standby or etcd member, a failed backup and a disk that fills up are only warnings of doctor.
            FAIL,* | WARN,leader | WARN,standbys | WARN,replication | WARN,etcd | WARN,backups | WARN,archive | WARN,machines)
                "$1" doctor "$result" "$check" "$text"
                is_explained=yes
                ;;
            WARN,*) "$1" warning "$result" "$check" "$text" ;;
            SKIP,*) [ "$2" = 0 ] || [ "$is_explained" = yes ] || "$1" doctor "$result" "$check" "$text" ;;
        esac
    done <<<"$3"
}

leave_to_agents() { [ "$1" = warning ] || left_to_agents+=("$2 $3: $4"); }

# take_over: the findings of one check and level are one problem, because their texts change.
take_over() {
    local name=$1-$2-${3//[^A-Za-z0-9]/-}
    [ -n "${found[$name]:-}" ] || finding "$name" "gardenctl doctor reports $2 in the check '$3'" "Run its commands in a node, as with docker exec $(container postgres-1) gardenctl doctor."
    found[$name]+=$'\n'$4
}

observe() {
    found=() left_to_agents=()
    if check_containers; then
        check_files_disk
        check_cluster
    fi
    check_gateway
    check_files_backup
}
