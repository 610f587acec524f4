#!/usr/bin/env bash
# Deploys the GardenOS production stack to a server over ssh, and migrates the server's PostgreSQL data into it:
#
#   deploy-gardenos-prod-to-hetzner.sh [OPTIONS] [USER@]HOST
#
# The script can be run again at any time: it skips completed steps and resumes an interrupted one. The old database is
# not changed before the last step. During the final copy, locks block writes to it; they are released when this script
# exits. The last step makes the old database read-only, and --rollback makes it writable again.
#
#   --dry-run              check the host and print the plan, without changing anything
#   --rollback             stop the new stack and make the old database writable
#   --verify               repeat the verification, which includes a switchover
#   --settings FILE        .env.production for the first run (default: the template, with HOST as PUBLIC_HOST)
#   --images FILE          archive of the stack's images (docker save), sent to the host
#   --build                build the images on the host, from this source tree
#   --without-supabase     database, HAProxy and etcd only
#   --without-old          there is no old database
#   --old-port PORT        port of the old server on the host (default 5432)
#   --old-user ROLE        superuser of the old server (default postgres)
#   --old-container NAME   container in which the old server runs
#   --old-files DIR        directory of the old Supabase Storage on the host, or "none" (default: from its container)
#   --leave-out A,B        omit these extensions of the old databases, and their data
#   --backup-dir DIR       local directory for a copy of the backup (default ./gardenos-backups)
#   --ssh-config FILE      as in ssh -F
#   --yes                  do not ask for confirmation
#
# docs/gardenos/deploy.md says what each step does and what to do when one fails.
# shellcheck disable=SC2034 # options() sends the uppercase variables to the host
set -euo pipefail
project=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
host_scripts=$project/deploy/gardenos-prod/host
mode=deploy host='' settings='' images='' backup_dir=gardenos-backups ssh_options=()
WITHOUT_SUPABASE=no WITHOUT_OLD=no BUILD=no YES=no PG_MAJOR=15
OLD_PORT=5432 OLD_USER=postgres OLD_CONTAINER='' OLD_DATABASE=postgres LEAVE_OUT='' OLD_FILES=''
EXTENSIONS=$(paste -sd ' ' "$project/deploy/gardenos-prod/postgres/extensions")

die() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}
say() { printf '==> %s\n' "$*"; }

while [ $# -gt 0 ]; do
    case $1 in
        --dry-run | --rollback | --verify) mode=${1#--} ;;
        --without-supabase) WITHOUT_SUPABASE=yes ;;
        --without-old) WITHOUT_OLD=yes ;;
        --build) BUILD=yes ;;
        --yes) YES=yes ;;
        --settings | --images | --backup-dir | --ssh-config | --old-port | --old-user | --old-container | --old-files | --leave-out)
            [ $# -ge 2 ] || die "$1 needs a value"
            case $1 in
                --settings) settings=$2 ;;
                --images) images=$2 ;;
                --backup-dir) backup_dir=$2 ;;
                --ssh-config) ssh_options=(-F "$2") ;;
                --old-port) OLD_PORT=$2 ;;
                --old-user) OLD_USER=$2 ;;
                --old-container) OLD_CONTAINER=$2 ;;
                --old-files) OLD_FILES=$2 ;;
                --leave-out) LEAVE_OUT=$2 ;;
            esac
            shift
            ;;
        -h | --help) sed -n '2,/^set /s/^# \{0,1\}//p' "$0" | sed '$d' && exit ;;
        -*) die "unknown option $1; see --help" ;;
        *) [ -z "$host" ] || die "one host, please" && host=$1 ;;
    esac
    shift
done
[ -n "$host" ] || die "no host given; see --help"
for file in "$settings" "$images"; do [ -z "$file" ] || [ -r "$file" ] || die "cannot read $file"; done
[ -z "$settings" ] || PG_MAJOR=$(sed -n 's/^PG_MAJOR=//p' "$settings" | grep . || echo "$PG_MAJOR")
PUBLIC_HOST=${host#*@}
# The host check needs the configured ports before the settings file is sent.
PORTS=$([ -z "$settings" ] || grep -E '^[A-Z0-9_]+_PORT=[0-9]+$' "$settings" | tr '\n' ' ' || true)

steps=(docker settings images backup etcd nodes haproxy restore supabase verify backups cutover)
declare -A does=(
    [docker]="install Docker and Compose where they are missing"
    [images]="see that the stack's images are there"
    [settings]="make secrets, certificates, parameters and configuration where they are missing"
    [backup]="back the old database up, and restore the backup into a scratch instance"
    [etcd]="start etcd"
    [nodes]="start the three PostgreSQL nodes"
    [haproxy]="start HAProxy"
    [restore]="lock the old database against writes, copy the data, and compare it"
    [supabase]="copy the files that were uploaded to an old Supabase, and start the new services"
    [verify]="write, read, look at every part, switch over"
    [backups]="make the first backup of the new cluster, and install the backup timers"
    [cutover]="make the old database read-only"
)
[ "$WITHOUT_OLD" = no ] || steps=(docker settings images etcd nodes haproxy supabase verify backups)
STEPS=${steps[*]}

# ---- the host ----------------------------------------------------------------------------------------------

on_host() {
    ssh "${ssh_options[@]}" -o BatchMode=yes -o ConnectTimeout=10 -o ServerAliveInterval=5 -o ServerAliveCountMax=3 -- "$host" "$@"
}

# Prints the options as assignments for the remote shell.
options() {
    local name
    for name in WITHOUT_SUPABASE WITHOUT_OLD BUILD YES PG_MAJOR PUBLIC_HOST OLD_PORT OLD_USER OLD_CONTAINER OLD_DATABASE OLD_FILES LEAVE_OUT EXTENSIONS PORTS STEPS; do
        printf '%s=%q ' "$name" "${!name}"
    done
}

there=/opt/gardenos/deploy/gardenos-prod/host/step
# step NAME: runs a step on the host, without standard input.
step() { on_host "$(options) bash $there $1" </dev/null; }

# beat: prints a heartbeat line every 3 s while this script runs.
beat() { while kill -0 $$ 2>/dev/null && echo; do sleep 3; done; }

check() {
    say "check: verify that the host meets the requirements"
    on_host true </dev/null || die "cannot log in to $host with ssh; nothing was done"
    (printf '%s MODE=%s; export LC_ALL=C\n' "$(options)" "$mode" && cat "$host_scripts/lib.sh" "$host_scripts/files.sh" "$host_scripts/check.sh") | on_host bash -s ||
        die "$host does not meet the requirements; nothing was done"
}

# ---- file transfer -----------------------------------------------------------------------------------------

# tree: prints a reproducible archive of the files that the host needs.
tree() {
    local what=(deploy/gardenos-prod deploy/monitoring deploy/Dockerfile deploy/docker)
    [ "$BUILD" = no ] || what+=(Cargo.toml Cargo.lock proto agent chaos-tests deploy/prebuilt deploy/systemd/put-programs)
    tar -C "$project" --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --exclude-vcs \
        --exclude=.env.production --exclude='.env.production.??????' --exclude=docker-compose.override.yml \
        --exclude=deploy/gardenos-prod/.env --exclude=deploy/gardenos-prod/certs --exclude=deploy/gardenos-prod/runtime \
        --exclude=deploy/gardenos-prod/test --exclude=deploy/gardenos-prod/tests -cf - "${what[@]}"
}

# send FILE PLACE MODE: replaces the remote file atomically, unless it is identical.
send() {
    local sum
    sum=$(sha256sum <"$1" | cut -d ' ' -f 1)
    if on_host "sha256sum $2 2>/dev/null | grep -q '^$sum '" </dev/null; then return; fi
    on_host "umask 077 && cat >$2.new && chmod $3 $2.new && sync -f $2.new && mv $2.new $2" <"$1"
    printf '    sent %s, %s\n' "$(basename "$1")" "$(du -h "$1" | cut -f 1)"
}

copy() {
    local sum
    say "copy: send the stack's files"
    on_host 'umask 077 && mkdir -p /var/lib/gardenos && umask 022 && mkdir -p /opt/gardenos' </dev/null
    sum=$(tree | sha256sum | cut -d ' ' -f 1)
    if [ "$(on_host 'cat /var/lib/gardenos/tree 2>/dev/null || true' </dev/null)" = "$sum" ]; then
        echo "    done before"
    else
        # The archive contains no secrets, certificates or host-specific changes.
        tree | on_host "tar -C /opt/gardenos --no-same-owner -xf - && sync && echo $sum >/var/lib/gardenos/tree"
        echo "    sent"
    fi
    [ -z "$settings" ] || send "$settings" /var/lib/gardenos/settings 600
}

# The host keeps only the checksum, so that the archive is loaded once.
copy_images() {
    local sum
    [ -n "$images" ] || return 0
    sum=$(sha256sum <"$images" | cut -d ' ' -f 1)
    [ "$(on_host 'cat /var/lib/gardenos/images 2>/dev/null || true' </dev/null)" != "$sum" ] || return 0
    on_host 'docker load --quiet' <"$images" | sed 's/^/    /'
    on_host "echo $sum >/var/lib/gardenos/images" </dev/null
}

# Keeps a copy of the backup off the host.
fetch_backup() {
    local dir=$backup_dir/$PUBLIC_HOST
    umask 077
    mkdir -p "$dir"
    if ! on_host 'cat /var/lib/gardenos/backup/SHA256SUMS' </dev/null | cmp -s - "$dir/SHA256SUMS"; then
        on_host 'tar -C /var/lib/gardenos/backup -cf - .' </dev/null | tar -C "$dir" -xf -
        (cd "$dir" && sha256sum --quiet -c SHA256SUMS) || die "the copy of the backup in $dir is damaged"
        echo "    a copy is in $dir"
    fi
}

# ---- main sequence -----------------------------------------------------------------------------------------

current='' holding=no

# Reports the failed step and the state of the old database.
ended() {
    local status=$?
    if [ "$status" -eq 0 ] || [ -z "$current" ]; then return; fi
    echo "error: the step '$current' failed (${does[$current]:-})" >&2
    if [ "$WITHOUT_OLD" = no ]; then
        if step old >/dev/null 2>&1; then
            echo "       the old database still accepts writes; run this command again to continue" >&2
        else
            echo "       could not check whether the old database accepts writes; --rollback makes it writable" >&2
        fi
    fi
}
trap ended EXIT
trap 'exit 130' INT TERM HUP

# The remote session lasts as long as this script.
open_session() {
    local answer lines
    exec {lines}< <(beat | on_host "$(options) bash $there session")
    read -r -t 40 answer <&"$lines" || answer="no answer"
    [ "$answer" = yours ] || die "another deployment to $host is in progress ($answer)"
}

hold_old() {
    local answer lines
    [ "$WITHOUT_OLD" = no ] && [ "$holding" = no ] || return 0
    exec {lines}< <(beat | on_host "$(options) bash $there hold" 2>&1)
    read -r -t 120 answer <&"$lines" || answer="no answer"
    [ "$answer" = held ] || die "the old database cannot be locked against writes: $answer"
    holding=yes
    echo "    the old database is locked against writes until the cutover"
}

# A copy from an earlier run is valid only if the old database has not changed since. This is checked before the lock is
# taken, and again afterwards.
still_fresh() {
    local pending
    current=restore
    step fresh
    pending=" $(step pending | tr '\n' ' ')"
    if [[ $pending == *" cutover "* && $pending != *" restore "* ]]; then
        hold_old
        step fresh
    fi
}

run_steps() {
    local pending name
    [ "$WITHOUT_OLD" = yes ] || still_fresh
    pending=" $(step pending | tr '\n' ' ')"
    for name in "${steps[@]}"; do
        current=$name
        say "$name: ${does[$name]}"
        if [[ $pending != *" $name "* ]]; then
            echo "    done before"
            continue
        fi
        case $name in
            images) copy_images ;;
            # From here on, a write to the old database would not reach the new cluster.
            restore | supabase | verify | backups | cutover) [[ $pending != *" cutover "* ]] || hold_old ;;
        esac
        step "$name"
        [ "$name" != backup ] || fetch_backup
    done
}

dry_run() {
    local pending=" ${steps[*]} " name
    if on_host "test -e $there" </dev/null; then pending=" $(step pending | tr '\n' ' ')"; fi
    for name in "${steps[@]}"; do
        if [[ $pending == *" $name "* ]]; then printf 'would %-9s %s\n' "$name" "${does[$name]}"; else printf 'done  %-9s %s\n' "$name" "${does[$name]}"; fi
    done
}

where_things_are() {
    cat <<TEXT
Addresses and files on $PUBLIC_HOST:
$(step where)
    the stack              /opt/gardenos-prod, scripts/compose ps
    passwords and keys     /opt/gardenos-prod/.env.production, for root only
    CA for clients         /opt/gardenos-prod/certs/clients/ca.crt
    dumps of the old data  /var/lib/gardenos/{backup,final}; a copy of the backup in $backup_dir/$PUBLIC_HOST
    the old database       is read-only; --rollback makes it writable again
TEXT
}

check
case $mode in
    dry-run) dry_run ;;
    rollback)
        if [ "$YES" = no ]; then
            read -r -p "Stop the new stack on $host and make the old database writable? Type yes: " answer
            [ "$answer" = yes ] || die "nothing was changed"
        fi
        open_session
        step rollback
        say "rolled back"
        ;;
    *)
        current=copy
        copy
        open_session
        if [ "$mode" = verify ]; then step again; fi
        run_steps
        current=''
        where_things_are
        ;;
esac
