# shellcheck shell=bash
# Completes the deployment's options from what is on this host, prints them as KEY=value, and changes nothing. The file
# is piped to the remote shell after lib.sh, so nothing here may read standard input.
# shellcheck disable=SC2154 # from lib.sh

# superuser: prints the old server's superuser. In Supabase, postgres is none.
superuser() {
    local role
    for role in ${OLD_USER:-postgres supabase_admin}; do
        [ "$(OLD_USER=$role old_sql "$OLD_DATABASE" 'show is_superuser' 2>/dev/null)" != on ] || { echo "$role" && return; }
    done
    return 1
}

# A server that is merely stopped must not be taken for an empty host.
any_postgres() {
    id postgres >/dev/null 2>&1 || taken 5432 || { command -v docker >/dev/null && [ ! -e "$state" ] && ! docker info >/dev/null 2>&1; } ||
        docker ps -a --format '{{.Names}} {{.Image}} {{.Ports}}' 2>/dev/null | grep -v gardenos- | grep -qE 'postg|supabase|5432'
}

detect_old() {
    if [ -z "$OLD_CONTAINER$OLD_PORT" ]; then
        if ! docker container inspect supabase-db >/dev/null 2>&1; then
            [ -n "$OLD_USER" ] || any_postgres || WITHOUT_OLD=yes
        elif ! superuser >/dev/null; then
            OLD_CONTAINER=supabase-db
        elif [ ! -e "$state" ]; then
            die "this host has two old servers: choose one with --old-container supabase-db or --old-port 5432"
        fi
    fi
    [ "$WITHOUT_OLD" = yes ] || OLD_USER=$(superuser || echo "$OLD_USER")
}

# Nothing is moved into a stack that is in use.
if in_use && ! done_before cutover once; then WITHOUT_OLD=yes; fi
[ "$WITHOUT_OLD" = yes ] || detect_old
[ ! -r "$settings" ] || PG_MAJOR=$(setting PG_MAJOR)
if moving; then
    version=$(old_sql "$OLD_DATABASE" 'show server_version_num' 2>/dev/null)
    [ -n "$PG_MAJOR" ] || [ "${version:-0}" -lt 160000 ] || PG_MAJOR=$((version / 10000))
    echo "missing=$(missing_extensions "$EXTENSIONS" 2>/dev/null)"
    ! signups_undecided 2>/dev/null || echo undecided=yes
fi
PG_MAJOR=${PG_MAJOR:-15}
# Images that were sent or built by hand are not replaced unless that is requested.
if [ "$BUILD" = auto ]; then
    BUILD=yes
    if [ ! -e "$var/build.log" ] && docker image inspect "$(chosen POSTGRES_IMAGE | grep . || echo "gardenos/postgres:$PG_MAJOR")" >/dev/null 2>&1; then BUILD=no; fi
fi
for name in WITHOUT_OLD OLD_CONTAINER OLD_USER PG_MAJOR BUILD; do echo "$name=${!name}"; done
