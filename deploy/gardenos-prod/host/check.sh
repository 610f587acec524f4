# shellcheck shell=bash
# Checks that this host meets the requirements. All findings are printed, one per line, before the check fails.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

bad=0
# scripts/compute-parameters needs 768 MB for each node.
nodes_min_mb=2304
disk_min_mb=6000

finding() {
    printf 'error: %s\n' "$*" >&2
    bad=1
}

# unanswered WHAT: a failed query stops the run. An earlier finding, such as that of check_old, does so already.
unanswered() { [ "$bad" = 1 ] || finding "cannot read $1"; }

# Whether a port is in use, and whether a container of this stack uses it.
taken() { [ -n "$(ss -Hltn "sport = :$1")" ]; }
ours() { command -v docker >/dev/null && docker_lists ps -q --filter name=gardenos- --filter "publish=$1"; }

settings_place() { if [ -e "$settings" ]; then echo "$settings on the host"; else echo "the file for --settings"; fi; }

check_system() {
    local id=unknown
    [ "$(id -u)" -eq 0 ] || finding "this needs root on the host"
    # shellcheck source=/dev/null
    [ ! -r /etc/os-release ] || id=$(. /etc/os-release && echo "$ID $VERSION_ID")
    case $id in
        debian* | ubuntu*) say "system: $id" ;;
        *) command -v docker >/dev/null || finding "the system is $id: Docker, Compose and Python 3.9 with websocket-client must be installed by hand, then run this again" ;;
    esac
    [ "$(uname -m)" = x86_64 ] || say "the images must be built for $(uname -m)"
    [ "$MODE" = rollback ] || ! command -v python3 >/dev/null || python3 -c 'import sys; sys.exit(sys.version_info < (3, 9))' || finding "$(python3 --version) is too old: 3.9 is needed"
    command -v openssl >/dev/null || say "openssl will be installed"
}

# spare_memory_mb: prints what is left for the nodes, beside the programs that run now and the stack's other services.
spare_memory_mb() {
    local services_mb=2048
    [ "$WITHOUT_SUPABASE" = no ] || services_mb=512
    echo $(($(memory_mb MemAvailable) - services_mb))
}

# Only before the first run, because the stack's own use cannot be told from that of other programs.
check_memory() {
    local wanted spare
    [ ! -e "$settings" ] || return 0
    wanted=$(chosen NODES_MEMORY_MB) spare=$(spare_memory_mb)
    # A recovery takes no other settings, and must not be refused on a server like the lost one.
    [ "$MODE" != recover ] || wanted=${wanted:-$nodes_min_mb}
    if [ -z "$wanted" ]; then
        [ "$spare" -ge "$nodes_min_mb" ] ||
            finding "$(memory_mb MemAvailable) MB of memory are available, $((nodes_min_mb - spare)) MB too little: stop other programs, or take the risk with NODES_MEMORY_MB=$nodes_min_mb in $(settings_place)"
    elif [ "$wanted" -lt "$nodes_min_mb" ]; then
        finding "NODES_MEMORY_MB is '$wanted': expected a number, at least $nodes_min_mb"
    elif [ "$wanted" -gt "$spare" ]; then
        warn "NODES_MEMORY_MB is $((wanted - spare)) MB more than this server can spare, so the kernel may kill a service under load"
    fi
}

check_disk() {
    local old_mb=0 files_mb=0 free place=/var/lib/docker needed
    [ -d "$place" ] || place=/var/lib
    if moving; then
        old_mb=$(old_admin 'select coalesce(sum(pg_database_size(oid)), 0)::bigint / 1000000 from pg_database') ||
            { old_mb=0 && unanswered "the size of the old databases"; }
        files_mb=$(du -sm "$(old_files)" 2>/dev/null | cut -f 1) || true
    fi
    free=$(df -Pm "$place" | awk 'NR == 2 {print $4}')
    # Three nodes, a scratch instance, two dumps, a backup. Uploaded files: the new Storage, a backup.
    needed=$((disk_min_mb + old_mb * 6 + ${files_mb:-0} * 2))
    [ -e "$state" ] || [ "$free" -ge "$needed" ] || finding "$free MB free in $place, $needed are needed"
}

check_old() {
    local version
    [ "$WITHOUT_OLD" = no ] || { say "no old database" && return; }
    if ! version=$(old_admin 'show server_version_num'); then
        finding "cannot connect to the old database; see --old-port, --old-container, --old-user, --without-old"
        return
    fi
    version=$((version / 10000))
    [ "$version" -le "$PG_MAJOR" ] ||
        finding "the old database is PostgreSQL $version, the new one $PG_MAJOR: data can be migrated only to the same or a later version; raise PG_MAJOR in $(settings_place)"
    [ "$(old_admin 'select rolsuper from pg_roles where rolname = current_user')" = t ] ||
        finding "${OLD_USER:-postgres} is not a superuser of the old database; --old-user names one"
    [ "$MODE" = rollback ] || old_sql template1 '' || finding "cannot connect to the old server's database template1, from which the cutover closes the others"
    say "old database${OLD_CONTAINER:+ in the container $OLD_CONTAINER}: PostgreSQL $version, $(old_databases | paste -sd ' ' | grep . || echo closed)"
}

# Find missing extensions early, because the dump could not be restored without them.
check_extensions() {
    local missing obstacle
    [ "$WITHOUT_OLD" = no ] || return 0
    missing=$(missing_extensions "$(packaged_extensions)") || { finding "cannot read the extensions of the old databases" && return; }
    [ -z "$missing" ] || { finding "$(about_extensions "$missing")" && return; }
    while IFS= read -r obstacle; do finding "$obstacle"; done < <(extension_obstacles)
}

check_signups() {
    ! signups_undecided ||
        finding "the old database has users, and the old Auth's settings were not found: say whether anyone may sign up, with --sign-ups open or --sign-ups closed"
}

has_node_volumes() { command -v docker >/dev/null && docker_lists volume ls -q --filter 'name=_postgres-[123]-data$'; }

check_mode() {
    if [ "$MODE" = recover ]; then
        [ -e "$var/secrets.tar" ] || { [ ! -e "$settings" ] && ! has_node_volumes; } ||
            finding "this host already has a stack, and --recover needs an empty server; scripts/restore-cluster restores a backup in place"
    elif [ -e "$var/secrets.tar" ]; then
        finding "a recovery on this host is incomplete: continue it with --recover"
    elif [ "$MODE" = rehearse ] && ! moving; then
        finding "there is nothing to rehearse: this host has no old database that is still to be moved"
    fi
}

# The ports of the nodes, the gateway and Studio are checked only if set explicitly. Otherwise the deployment selects
# alternatives when the defaults are in use.
check_ports() {
    local pair port ports=(DATABASE_PORT=5000 DATABASE_READ_PORT=5001 STATISTICS_PORT=7000 AGENT_1_PORT=8008 AGENT_2_PORT=8009 AGENT_3_PORT=8010
        POSTGRES_1_PORT= POSTGRES_2_PORT= POSTGRES_3_PORT=)
    [ "$WITHOUT_SUPABASE" = yes ] || ports+=(GATEWAY_PORT= STUDIO_PORT=)
    for pair in "${ports[@]}"; do
        port=$(chosen "${pair%%=*}")
        port=${port:-${pair#*=}}
        if [ -n "$port" ] && taken "$port" && ! ours "$port"; then
            finding "port $port is taken by $(ss -Hltnp "sport = :$port" | awk '{print $NF; exit}'): stop that program, or set ${pair%%=*} in $(settings_place)"
        fi
    done
}

# Prints what a first run will decide for this host.
show_choices() {
    local pair
    command -v docker >/dev/null || say "Docker will be installed"
    say "new nodes: PostgreSQL $PG_MAJOR, POSTGRES_DB=$(chosen POSTGRES_DB | grep . || application_database </dev/null)"
    for pair in $(other_ports); do say "$pair, because the default port is in use"; done
}

# check_settings: comes early, because the later checks use the values. Bad settings must not prevent a rollback, or
# a copy of the secrets.
check_settings() {
    local file=$received/settings name check_options=()
    case $MODE in rollback | save-secrets) return ;; esac
    name=$(settings_place)
    # The installed override file may use further keys. The step `settings` warns of the rest.
    [ ! -e "$settings" ] || file=$settings check_options=(--quiet)
    [ "$MODE" != recover ] || [ -e "$settings" ] || name='.env.production in the archive of the secrets' check_options=(--quiet)
    [ ! -e "$file" ] || GARDENOS_ENV=$file GARDENOS_ENV_NAME=$name bash "$here/../scripts/check-settings" "${check_options[@]}" || exit 1
}

# A way back, a copy of the secrets and a recovery replace no release.
check_release() { case $MODE in rollback | undo | save-secrets | recover) ;; *) refuse_earlier_release ;; esac; }

check() {
    check_release
    check_settings
    detect
    check_system
    check_mode
    # The old server may have been removed since the cutover.
    if [ "$MODE" = rollback ] || ! done_before cutover once; then check_old; fi
    # Extensions and uploaded files matter only while data is still to be moved. A way back needs no space and no new ports.
    if [ "$MODE" = undo ]; then
        check_undo
    elif [ "$MODE" != rollback ]; then
        if moving && old_admin '' 2>/dev/null; then
            check_versions
            check_signups
            check_extensions
            check_files
        elif moving; then
            unanswered "the old server's versions, users, extensions and uploaded files"
        fi
        [ "$MODE" = save-secrets ] || check_rolled_back
        check_memory
        check_disk
        check_ports
    fi
    [ "$bad" -eq 0 ] || exit 1
    [ "$MODE" != dry-run ] || [ -e "$settings" ] || show_choices
    [ ! -e "$state" ] || [ "$MODE" = undo ] || { say "done before, and repeated only where needed:" && sed 's/^\(\S*\) \S* \(.*\)/        \1, \2/' "$state"; }
    if moving && [ "$MODE" != rollback ] && [ "$MODE" != save-secrets ]; then
        list_changes
        questions
        [ "$ASK" = no ] || confirm "Continue?"
    else
        questions
    fi
    [ "$bad" -eq 0 ] || exit 1
}
