#!/usr/bin/env bash
# Deploys the GardenOS production stack to a server over ssh, and migrates the server's PostgreSQL data into it:
#
#   deploy-gardenos-prod-to-hetzner.sh [OPTIONS] [[USER@]HOST]
#
# The script can be run again at any time: it skips completed steps and resumes an interrupted one. The old database is
# not changed before the cutover. During the final copy, locks block writes to it; they are released when this script
# fails or exits. The cutover makes the old database read-only, and --rollback makes it writable again.
# A later run applies new files, images and settings, one node at a time.
#
# The host, the old server and the paths are remembered in ~/.config/gardenos, so later runs need no arguments.
#
#   --dry-run              check the host and print the plan, without changing anything
#   --rehearse             do everything on a private copy, without locking the old database; print the downtime
#   --rollback             stop the new stack and make the old database writable
#   --verify               repeat the verification, which includes a switchover
#   --recover              rebuild the stack on an empty HOST, from the backups in S3 and the saved secrets
#   --secrets FILE         the lost server's secrets.tar, for --recover (default: that of the last host)
#   --save-secrets         only update the local secrets.tar, after a change of settings on the host
#   --settings FILE        .env.production for the first run (default: the template, with HOST as PUBLIC_HOST)
#   --images FILE          archive of the stack's images (docker save), sent to the host
#   --build                build the images on the host, from this source tree (default if the host has none)
#   --without-supabase     database, HAProxy and etcd only
#   --without-old          there is no old database
#   --old-port PORT        port of the old server on the host (default 5432)
#   --old-user ROLE        superuser of the old server (default: postgres or supabase_admin)
#   --old-container NAME   container in which the old server runs (default: supabase-db, if it exists)
#   --old-files DIR        directory of the old Supabase Storage on the host, or "none" (default: from its container)
#   --leave-out A,B        omit these extensions of the old databases, and their data
#   --sign-ups open|closed whether anyone may sign up (default: DISABLE_SIGNUP, or as in the old Auth)
#   --backup-dir DIR       local directory for the dump and the secrets (default ./gardenos-backups)
#   --ssh-config FILE      as in ssh -F
#   --yes                  do not ask for confirmation
#
# docs/gardenos/deploy.md says what each step does and what to do when one fails.
# shellcheck disable=SC2034 # options() sends the uppercase variables to the host
set -euo pipefail
project=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
host_scripts=$project/deploy/gardenos-prod/host
# shellcheck source=deploy/lib/remembered.sh
source "$project/deploy/lib/remembered.sh"
MODE=deploy host='' settings='' secrets='' ssh_options=()
WITHOUT_SUPABASE=no WITHOUT_OLD=no BUILD=auto YES=no PG_MAJOR='' SIGN_UPS='' OLD_DATABASE=postgres
kept_options=(images backup_dir ssh_config OLD_PORT OLD_USER OLD_CONTAINER OLD_FILES LEAVE_OUT)
unset "${kept_options[@]}"
EXTENSIONS=$(paste -sd ' ' "$project/deploy/gardenos-prod/postgres/extensions")

die() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}
say() { printf '==> %s\n' "$*"; }
absolute() { case $1 in /* | '') echo "$1" ;; *) echo "$PWD/$1" ;; esac; }

while [ $# -gt 0 ]; do
    case $1 in
        --dry-run | --rehearse | --rollback | --verify | --recover | --save-secrets)
            [ "$MODE" = deploy ] || die "--$MODE and $1 cannot be combined"
            MODE=${1#--}
            ;;
        --without-supabase) WITHOUT_SUPABASE=yes ;;
        --without-old) WITHOUT_OLD=yes ;;
        --build) BUILD=yes ;;
        --yes) YES=yes ;;
        --settings | --images | --backup-dir | --ssh-config | --old-port | --old-user | --old-container | --old-files | --leave-out | --sign-ups | --secrets)
            # Taking --rehearse or --dry-run for the value would start a real deployment.
            [[ $# -ge 2 && $2 != -* ]] || die "$1 needs a value"
            case $1 in
                --settings) settings=$2 ;;
                --images) images=$(absolute "$2") ;;
                --backup-dir) backup_dir=$(absolute "$2") ;;
                --ssh-config) ssh_config=$(absolute "$2") ;;
                --old-port) OLD_PORT=$2 OLD_CONTAINER=${OLD_CONTAINER:-} ;;
                --old-user) OLD_USER=$2 ;;
                --old-container) OLD_CONTAINER=$2 ;;
                --old-files) OLD_FILES=$2 ;;
                --leave-out) LEAVE_OUT=$2 ;;
                --sign-ups) SIGN_UPS=$2 ;;
                --secrets) secrets=$2 ;;
            esac
            shift
            ;;
        -h | --help) sed -n '2,/^set /s/^# \{0,1\}//p' "$0" | sed '$d' && exit ;;
        -*) die "unknown option $1; see --help" ;;
        *) [ -z "$host" ] || die "one host, please" && host=$1 ;;
    esac
    shift
done
[[ $SIGN_UPS =~ ^(open|closed)?$ ]] || die "--sign-ups is '$SIGN_UPS': expected open or closed"
[ -z "$secrets" ] || [ "$MODE" = recover ] || die "--secrets belongs to --recover"
[ -n "$host" ] || [ "$MODE" = recover ] || host=$(last_host)
[ -n "$host" ] || die "no host given; see --help"
PUBLIC_HOST=${host#*@}

# A recovery uses the options of the host whose secrets were saved last, which a rehearsal does not change.
known_host=$host
if [ "$MODE" = recover ] && [ -z "$secrets" ]; then
    known_host=$(cat "$memory/last-saved" 2>/dev/null) || die "no secrets were saved on this machine; name the lost server's secrets.tar with --secrets"
fi
[ "$BUILD" != yes ] || images=${images:-}
for file in "$settings" "${images:-}"; do [ -z "$file" ] || [[ -r $file && ! -d $file ]] || die "cannot read the file $file"; done
for name in "${kept_options[@]}"; do [ -n "${!name+given}" ] || printf -v "$name" %s "$(remembered "$known_host" "$name")"; done
# A remembered archive may have been deleted after it was sent.
[ -r "$images" ] || images=''
[ -z "$images" ] || [ "$BUILD" = yes ] || BUILD=no
backup_dir=${backup_dir:-$PWD/gardenos-backups}
[ -z "$ssh_config" ] || ssh_options=(-F "$ssh_config")

# first_settings: prints the settings that an empty host will get.
first_settings() { if [ "$MODE" = recover ]; then tar -xOf "$secrets" .env.production; else cat "${settings:-/dev/null}"; fi | tr -d "\"'"; }

if [ "$MODE" = recover ]; then
    secrets=${secrets:-$backup_dir/${known_host#*@}/secrets.tar} WITHOUT_OLD=yes
    [ -z "$settings" ] || die "--recover uses the lost server's settings, not --settings"
    first_settings >/dev/null 2>&1 || die "cannot read the lost server's secrets from $secrets; name the file with --secrets"
    first_settings | grep -x BACKUP_TYPE=s3 >/dev/null || die "according to $secrets, the backups were only on the lost server (BACKUP_TYPE): there is nothing to recover from. If you have a newer file, name it with --secrets"
    first_settings | grep -E '^COMPOSE_PROFILES=.*(supabase|auth|rest|realtime|storage|meta|studio|gateway|tls)' >/dev/null || WITHOUT_SUPABASE=yes
    say "recovering with $secrets"
fi
PG_MAJOR=$(first_settings | sed -n 's/^PG_MAJOR=//p')
# The host check needs these settings before the file is sent.
CHOSEN=$(first_settings | grep -E '^([A-Z0-9_]+_PORT|DISABLE_SIGNUP|POSTGRES_DB|POSTGRES_IMAGE|STORAGE_S3_ENDPOINT|STORAGE_TENANT)=[^ ]+$' | tr '\n' ' ' || true)

STEPS=''
declare -A does=(
    [docker]="install Docker and Compose where they are missing"
    [images]="see that the stack's images are there"
    [settings]="make secrets, certificates, parameters and configuration where they are missing"
    [backup]="back the old database up, and restore the backup into a scratch instance"
    [etcd]="start etcd"
    [nodes]="start the three PostgreSQL nodes, or update them one at a time"
    [haproxy]="start HAProxy"
    [restore]="lock the old database against writes, copy the data, and compare it"
    [supabase]="copy the files that were uploaded to an old Supabase, and start the new services"
    [verify]="use the database and every service, before and after a switchover"
    [backups]="make the first backup of the new cluster"
    [cutover]="make the old database read-only"
    [recover]="restore the database and the uploaded files from the bucket"
    [publish]="open the ports to other hosts, and install the timers"
)

choose_steps() {
    [ "$BUILD" = no ] || does[images]="build the stack's images on the host, and pull Supabase's"
    steps=(docker settings images backup etcd nodes haproxy restore supabase verify backups)
    if [ "$MODE" = rehearse ]; then
        does[restore]="copy the data while the old database stays writable, and compare it"
    elif [ "$MODE" = recover ]; then
        steps=(docker settings images etcd recover nodes haproxy supabase verify backups publish)
    elif [ "$WITHOUT_OLD" = yes ]; then
        steps=(docker settings images etcd nodes haproxy supabase verify backups publish)
    else
        steps+=(cutover publish)
    fi
    [ "$WITHOUT_OLD" = no ] || does[supabase]="start Supabase's services"
    STEPS=${steps[*]}
}

# ---- the host ----------------------------------------------------------------------------------------------

on_host() {
    ssh "${ssh_options[@]}" -o BatchMode=yes -o ConnectTimeout=10 -o ServerAliveInterval=5 -o ServerAliveCountMax=3 -- "$host" "$@"
}

# Prints the options as assignments for the remote shell.
options() {
    local name
    for name in MODE SIGN_UPS WITHOUT_SUPABASE WITHOUT_OLD BUILD YES PG_MAJOR PUBLIC_HOST OLD_PORT OLD_USER OLD_CONTAINER OLD_DATABASE OLD_FILES LEAVE_OUT EXTENSIONS CHOSEN STEPS; do
        printf '%s=%q ' "$name" "${!name}"
    done
}

there=/opt/gardenos/deploy/gardenos-prod/host/step
# step NAME: runs a step on the host, without standard input.
step() { on_host "$(options) bash $there $1" </dev/null; }

# beat: prints a heartbeat line every 3 s while this script runs.
beat() { while kill -0 $$ 2>/dev/null && echo; do sleep 3; done; }

# piped FILE...: runs these files of host/ on a host that may not have them.
piped() { (printf '%s; export LC_ALL=C\n' "$(options)" && cd "$host_scripts" && cat "$@") | on_host bash -s; }

# detect: completes the options. On a terminal, it asks for the decisions that the check would otherwise demand.
detect() {
    local found name value answer missing='' undecided=no
    found=$(piped lib.sh detect.sh) || die "nothing was done"
    while IFS='=' read -r name value; do
        case $name in WITHOUT_OLD | OLD_CONTAINER | OLD_USER | PG_MAJOR | BUILD | missing | undecided) printf -v "$name" %s "$value" ;; esac
    done <<<"$found"
    [[ $PG_MAJOR =~ ^[0-9]+$ ]] || die "PG_MAJOR is '$PG_MAJOR': expected a number such as 17"
    [[ -t 0 && $YES == no && $MODE =~ ^(deploy|rehearse|dry-run)$ ]] || return 0
    if [ -n "$missing" ]; then
        read -r -p "The new servers lack these extensions: $missing. Omit them and their data, such as the vault's secrets? Type yes: " answer
        [ "$answer" != yes ] || LEAVE_OUT=${LEAVE_OUT:+$LEAVE_OUT,}$missing
    fi
    if [ "$undecided" = yes ]; then
        read -r -p "May anyone on the internet sign up as a user? Type yes or no: " answer
        case $answer in yes) SIGN_UPS=open ;; no) SIGN_UPS=closed ;; esac
    fi
}

check() {
    say "check: verify that $host meets the requirements"
    on_host true </dev/null || die "cannot log in to $host with ssh; nothing was done"
    detect
    choose_steps
    piped lib.sh files.sh settings.sh check.sh || die "$host does not meet the requirements; nothing was done"
}

# ---- file transfer -----------------------------------------------------------------------------------------

# tree: prints a reproducible archive of the files that the host needs.
tree() {
    local what=(deploy/gardenos-prod deploy/monitoring deploy/Dockerfile deploy/docker)
    [ "$BUILD" = no ] || what+=(Cargo.toml Cargo.lock proto agent chaos-tests deploy/prebuilt deploy/systemd/put-programs)
    tar -C "$project" --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --exclude-vcs \
        --exclude=.env.production --exclude='.env.production.??????' --exclude=docker-compose.override.yml --exclude=gardenos-backups \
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
    [ -z "$secrets" ] || send "$secrets" /var/lib/gardenos/secrets.tar 600
}

# The host keeps only the checksum, so that the archive is loaded once.
copy_images() {
    local sum
    [ -n "$images" ] || return 0
    sum=$(sha256sum <"$images" | cut -d ' ' -f 1)
    [ "$(on_host 'cat /var/lib/gardenos/images 2>/dev/null || true' </dev/null)" != "$sum" ] || return 0
    echo "    sending $(basename "$images"), $(du -h "$images" | cut -f 1)"
    on_host 'docker load --quiet' <"$images" | sed 's/^/    /'
    on_host "echo $sum >/var/lib/gardenos/images && rm -f /var/lib/gardenos/build.log" </dev/null
}

# private_directory DIR: for files that neither other users nor git may see.
private_directory() {
    umask 077
    mkdir -p "$1"
    echo '*' >"$1/.gitignore"
}

# An earlier archive is never overwritten: it may have the only passphrase of a lost server's backups.
save_secrets() {
    local file=$backup_dir/$PUBLIC_HOST/secrets.tar
    private_directory "${file%/*}"
    step secrets >"$file.new" || die "cannot fetch the secrets from $host; deploy this version there first"
    if [ -e "$file" ] && ! cmp -s "$file" "$file.new"; then cp -p "$file" "${file%.tar}-until-$(date -u +%Y%m%dT%H%M%SZ).tar"; fi
    mv "$file.new" "$file"
    step saved
    if [ "$MODE" = recover ]; then remember "$host" images backup_dir ssh_config; else remember "$host" "${kept_options[@]}"; fi
    echo "$host" >"$memory/last-saved"
    echo "    saved the secrets in $file"
}

# Keeps a copy of the backup off the host.
fetch_backup() {
    local dir=$backup_dir/$PUBLIC_HOST
    private_directory "$dir"
    if ! on_host 'cat /var/lib/gardenos/backup/SHA256SUMS' </dev/null | cmp -s - "$dir/SHA256SUMS"; then
        on_host 'tar -C /var/lib/gardenos/backup -cf - .' </dev/null | tar -C "$dir" -xf -
        (cd "$dir" && sha256sum --quiet -c SHA256SUMS) || die "the copy of the backup in $dir is damaged"
        echo "    a copy is in $dir"
    fi
}

# ---- main sequence -----------------------------------------------------------------------------------------

current='' holding=no held_since=0 hold_beat='' hold_output='' session=no downtime=0

# Reports the failed step and the state of the old database.
ended() {
    local status=$?
    if [ "$status" -eq 0 ] || [ -z "$current" ]; then return; fi
    echo "error: the step '$current' failed (${does[$current]:-})" >&2
    [ "$session" = yes ] || return 0
    unlock_old
    step close >&2 || echo "       the host stops the new stack when the running step has ended, unless applications already use it" >&2
    if [ "$WITHOUT_OLD" = no ]; then
        if on_host 'grep -qs "^cutover " /var/lib/gardenos/state' </dev/null; then
            echo "       the new cluster has the current data, and keeps running; run this command again to continue" >&2
        elif step old >/dev/null 2>&1; then
            echo "       the old database accepts writes; run this command again to continue" >&2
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
    read -r -t 170 answer <&"$lines" || answer="no answer"
    [ "$answer" = yours ] || die "another deployment to $host is in progress ($answer)"
    session=yes
}

hold_old() {
    local answer beats
    [ "$WITHOUT_OLD" = no ] && [ "$holding" = no ] || return 0
    exec {beats}< <(beat)
    hold_beat=$! held_since=$SECONDS
    exec {hold_output}< <(on_host "$(options) bash $there hold" <&"$beats" 2>&1)
    read -r -t 120 answer <&"$hold_output" || answer="no answer"
    [ "$answer" = held ] || die "the old database cannot be locked against writes: $answer"
    holding=yes
    echo "    the old database is locked against writes until the cutover"
}

# unlock_old: the host releases the locks when their heartbeat stops, and then closes its output.
unlock_old() {
    [ -n "$hold_beat" ] || return 0
    kill "$hold_beat" 2>/dev/null || true
    while read -r -t 70 _; do :; done <&"$hold_output"
    [ "$holding" = no ] || echo "    released the locks on the old database after $((SECONDS - held_since)) s" >&2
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
    local pending name begin
    still_fresh
    pending=" $(step pending | tr '\n' ' ')"
    # One step can change the inputs of the next, so the host decides for each step whether it is done.
    for name in "${steps[@]}"; do
        current=$name begin=$SECONDS
        say "$name: ${does[$name]}"
        case $name in
            images) copy_images ;;
            # From here on, a write to the old database would not reach the new cluster.
            restore | supabase | verify | backups | cutover) [[ $pending != *" cutover "* ]] || hold_old ;;
        esac
        step "$name"
        case $name in
            backup) [[ $pending != *" restore "* ]] || fetch_backup ;;
            restore | supabase | verify | backups) downtime=$((downtime + SECONDS - begin)) ;;
        esac
        # Applications must not write before the backups' passphrase exists on a second machine.
        if [ "$name" = backups ] && [ "$MODE" != rehearse ]; then save_secrets; fi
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
    secrets for --recover  on this machine, $backup_dir/$PUBLIC_HOST/secrets.tar; keep a copy in a safe place
TEXT
    [ "$WITHOUT_OLD" = yes ] || cat <<TEXT
    dumps of the old data  /var/lib/gardenos/{backup,final}; a copy of the backup in $backup_dir/$PUBLIC_HOST
    the old database       is read-only; --rollback makes it writable again
TEXT
}

conclude() {
    if [ "$MODE" = rehearse ]; then
        step close
        say "the rehearsal has passed; the old database was neither locked nor changed"
        echo "    expected downtime: writes are blocked for about $downtime s, and then until your applications use the new addresses"
    else
        where_things_are
    fi
    if [ "$MODE" = recover ]; then
        say "recovered in $SECONDS s; point DNS and your applications at $PUBLIC_HOST"
        step losses
    fi
    step warnings >&2
}

check
case $MODE in
    dry-run) dry_run ;;
    save-secrets) save_secrets ;;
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
        [ "$MODE" = recover ] || remember "$host" "${kept_options[@]}"
        current=copy
        copy
        open_session
        if [ "$MODE" = verify ]; then step again; fi
        run_steps
        current=''
        conclude
        ;;
esac
