# shellcheck shell=bash
# Completes the deployment's options from what is on this host.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# superuser: prints the old server's superuser. In Supabase, postgres is none.
superuser() {
    local role
    for role in ${OLD_USER:-postgres supabase_admin}; do
        [ "$(OLD_USER=$role old_admin 'show is_superuser' 2>/dev/null)" != on ] || { echo "$role" && return; }
    done
    return 1
}

# A server that is merely stopped must not be taken for an empty host.
any_postgres() {
    local containers
    if id postgres >/dev/null 2>&1 || taken 5432; then return; fi
    command -v docker >/dev/null || return
    if containers=$(docker ps -a --format '{{.Names}} {{.Image}} {{.Ports}}' 2>/dev/null); then
        grep -v gardenos- <<<"$containers" | grep -E 'postg|supabase|5432' >/dev/null
    else
        # Without Docker, only an earlier run can tell. It has made a dump if it found an old server.
        [ ! -e "$state" ] || [ -e "$var/backup" ]
    fi
}

detect_old() {
    if [ -z "$OLD_CONTAINER$OLD_PORT" ]; then
        if ! docker container inspect supabase-db >/dev/null 2>&1; then
            [ -n "$OLD_USER" ] || any_postgres || WITHOUT_OLD=yes
        elif ! superuser >/dev/null; then
            OLD_CONTAINER='supabase-db'
        elif [ ! -e "$state" ]; then
            die "this host has two old servers: choose one with --old-container supabase-db or --old-port 5432"
        fi
    fi
    [ "$WITHOUT_OLD" = yes ] || OLD_USER=$(superuser || echo "$OLD_USER")
}

# propose: makes the decisions that the check would otherwise demand. The operator is then asked once about all of them.
propose() {
    local name
    for name in $(old_databases | grep -x _supabase) $(missing_extensions "$(packaged_extensions)"); do LEAVE_OUT=${LEAVE_OUT:+$LEAVE_OUT,}$name; done
    ! signups_undecided || SIGN_UPS=closed
}

packaged_extensions() { cat "$here/../postgres/extensions" && chosen CUSTOM_EXTENSIONS; }

detect() {
    local version name
    # Nothing is moved into a stack that is in use.
    if in_use && ! done_before cutover once; then WITHOUT_OLD=yes; fi
    [ "$WITHOUT_OLD" = yes ] || detect_old
    PG_MAJOR=$(chosen PG_MAJOR)
    if moving && version=$(old_admin 'show server_version_num' 2>/dev/null); then
        undo_crashed_cutover
        [ -n "$PG_MAJOR" ] || [ "$version" -lt 160000 ] || PG_MAJOR=$((version / 10000))
        [ "$ASK" = no ] || propose
    fi
    PG_MAJOR=${PG_MAJOR:-15}
    [[ $PG_MAJOR =~ ^[0-9]+$ ]] || die "PG_MAJOR is '$PG_MAJOR': expected a number such as 17"
    # Images that were sent or built by hand are not replaced unless that is requested.
    if [ "$BUILD" = auto ]; then
        BUILD=yes
        if [ ! -e "$var/build.log" ] && docker image inspect "$(chosen POSTGRES_IMAGE | grep . || echo "gardenos/postgres:$PG_MAJOR")" >/dev/null 2>&1; then BUILD=no; fi
    fi
    for name in WITHOUT_OLD OLD_CONTAINER OLD_USER PG_MAJOR BUILD LEAVE_OUT SIGN_UPS; do echo "$name=${!name}"; done >>"$received/options"
}
