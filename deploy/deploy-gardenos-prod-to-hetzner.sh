#!/bin/sh
# Deploys the GardenOS production stack to a server over ssh, and migrates the server's PostgreSQL data into it:
#
#   deploy-gardenos-prod-to-hetzner.sh [OPTIONS] [[USER@]HOST]
#
# The deployment runs on the server, and continues if the connection is lost: the same command attaches to it again.
# Ctrl-C stops it. A new run skips completed steps, and applies new files, images and settings, one node at a time.
# --undo takes such an update back.
#
# The old database is not changed before the cutover. During the final copy, locks block writes to it; they are released
# if the deployment fails. The cutover closes the old database to all connections, and --rollback opens it again.
#
# The host, the old server and the paths are remembered in ~/.config/gardenos, so later runs need no arguments.
#
#   --dry-run              check the host and print the plan, without changing anything
#   --rehearse             do everything on a private copy, without locking the old database; print the downtime
#   --undo                 return to the files, settings and images of before the last update; all data is kept
#   --rollback             stop the new stack and return to the old database, which lacks all writes since the cutover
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
#   --leave-out A,B        omit these extensions and their data; _supabase omits the database of analytics
#   --sign-ups open|closed whether anyone may sign up (default: DISABLE_SIGNUP, as before, or only with a mail server)
#   --new-tables private|unchanged
#                          whether a migrated or updated database stops granting new tables to anon and authenticated
#   --backup-dir DIR       local directory for the dump and the secrets (default ./gardenos-backups)
#   --ssh-config FILE      as in ssh -F
#   --yes                  do not ask for confirmation
#
# docs/gardenos/deploy.md says what each step does and what to do when one fails.
# shellcheck disable=SC2034,SC2086 # variables are sent and remembered by name; lists of names are split on purpose
set -eu
project=$(CDPATH='' cd "$(dirname "$0")/.." && pwd)
# shellcheck source=deploy/lib/laptop.sh
. "$project/deploy/lib/laptop.sh"
MODE=deploy host='' settings='' secrets='' received=''
WITHOUT_SUPABASE=no WITHOUT_OLD=no BUILD=auto YES=no ASK=no SIGN_UPS='' NEW_TABLES=''
local_options='images backup_dir ssh_config' old_options='OLD_PORT OLD_USER OLD_CONTAINER OLD_FILES LEAVE_OUT'
unset $local_options $old_options
umask 077

absolute() { case $1 in /* | '') printf '%s' "$1" ;; *) printf '%s' "$PWD/$1" ;; esac; }

while [ $# -gt 0 ]; do
    case $1 in
        --dry-run | --rehearse | --undo | --rollback | --verify | --recover | --save-secrets)
            [ "$MODE" = deploy ] || die "--$MODE and $1 cannot be combined"
            MODE=${1#--}
            ;;
        --without-supabase) WITHOUT_SUPABASE=yes ;;
        --without-old) WITHOUT_OLD=yes ;;
        --build) BUILD=yes ;;
        --yes) YES=yes ;;
        --settings | --images | --backup-dir | --ssh-config | --old-port | --old-user | --old-container | --old-files | --leave-out | --sign-ups | --new-tables | --secrets)
            # Taking --rehearse or --dry-run for the value would start a real deployment.
            case ${2--} in -*) die "$1 needs a value" ;; esac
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
                --new-tables) NEW_TABLES=$2 ;;
                --secrets) secrets=$2 ;;
            esac
            shift
            ;;
        -h | --help) usage && exit ;;
        -*) die "unknown option $1; see --help" ;;
        *) [ -z "$host" ] || die "one host, please" && host=$1 ;;
    esac
    shift
done
case $SIGN_UPS in '' | open | closed) ;; *) die "--sign-ups is '$SIGN_UPS': expected open or closed" ;; esac
case $NEW_TABLES in '' | private | unchanged) ;; *) die "--new-tables is '$NEW_TABLES': expected private or unchanged" ;; esac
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
for file in "$settings" "${images:-}"; do [ -z "$file" ] || { [ -r "$file" ] && [ ! -d "$file" ]; } || die "cannot read the file $file"; done
for name in $local_options $old_options; do eval "$name=\${$name-\$(remembered \"\$known_host\" $name)}"; done
# A remembered archive may have been deleted after it was sent.
[ -r "$images" ] || images=''
[ -z "$images" ] || [ "$BUILD" = yes ] || BUILD=no
backup_dir=${backup_dir:-$PWD/gardenos-backups}
copies=$backup_dir/$PUBLIC_HOST
case $YES,$MODE in no,deploy | no,verify | no,rehearse | no,dry-run) [ ! -t 0 ] || ASK=yes ;; esac

for file in "$settings" "$secrets"; do
    [ -f "$file" ] || continue
    hide_from_git "$file"
    chmod go= "$file" || echo "warning: other users may be able to read $file, which has secrets" >&2
done

lost_settings() { tar -xOf "$secrets" .env.production; }

# read_lost ACTION [KEY]: see gardenos-prod/scripts/settings.awk.
read_lost() { lost_settings | LC_ALL=C awk -v action="$1" -v wanted="${2:-}" -f "$project/deploy/gardenos-prod/scripts/settings.awk"; }

if [ "$MODE" = recover ]; then
    secrets=${secrets:-$backup_dir/${known_host#*@}/secrets.tar} WITHOUT_OLD=yes
    [ -z "$settings" ] || die "--recover uses the lost server's settings, not --settings"
    lost_settings >/dev/null 2>&1 || die "cannot read the lost server's secrets from $secrets; name the file with --secrets"
    read_lost check >&2 || die "nothing was done: unpack $secrets, correct .env.production, and name the new archive with --secrets"
    [ "$(read_lost get BACKUP_TYPE)" = s3 ] || die "according to $secrets, the backups were only on the lost server (BACKUP_TYPE): there is nothing to recover from. If you have a newer file, name it with --secrets"
    read_lost get COMPOSE_PROFILES | grep -E 'supabase|auth|rest|realtime|storage|meta|studio|gateway|tls' >/dev/null || WITHOUT_SUPABASE=yes
    say "recovering with $secrets"
fi

# ---- to the host -------------------------------------------------------------------------------------------

# server COMMAND: see gardenos-prod/host/deploy.
server() { on_host "bash $received/deploy/gardenos-prod/host/deploy $1" </dev/null; }

# send NAME: stores standard input beside the files.
send() { on_host "umask 077 && cat >$received/$1"; }

# send_files PATH...: omits the secrets and local changes of a stack that runs in this directory tree. Settings
# can have any name, so only known files are sent from beside the template. The variable and the format keep macOS from
# adding extended attributes.
send_files() {
    (cd "$project" && find "$@" \( -name .env -o -name .env.production -o -name '.env.production.*' ! -name '*.example' -o -name auth.env \
        -o -path 'deploy/gardenos-prod/*' ! -path 'deploy/gardenos-prod/*/*' ! -type d \
        ! -name docker-compose.yml ! -name .env.production.example ! -name README.md ! -name accepted-differences \
        -o -name docker-compose.override.yml -o -name gardenos-backups -o -name .DS_Store -o -name __pycache__ -o -name '.git*' \
        -o -path '*-prod/certs' -o -path '*-prod/runtime' -o -path '*-prod/test*' \) -prune -o ! -type d -print >"$work/files" &&
        COPYFILE_DISABLE=1 tar --format ustar -czf "$work/files.tgz" -T "$work/files")
    on_host "tar -C $received --no-same-owner -xzmf -" <"$work/files.tgz"
}

send_images() {
    [ -n "$images" ] || return 0
    sum=$(sha256 <"$images" | cut -d ' ' -f 1)
    [ "$(on_host 'cat /var/lib/gardenos/images 2>/dev/null' </dev/null)" != "$sum" ] || return 0
    say "sending $(basename "$images"), $(du -h "$images" | cut -f 1)"
    on_host "cat >$received/images.tar && echo IMAGES_SUM=$sum >>$received/options" <"$images"
}

# ---- from the host -----------------------------------------------------------------------------------------

# read_options: takes over what the host has detected.
read_options() {
    on_host "cat $received/options" </dev/null >"$work/options"
    for name in BUILD $old_options; do eval "$name=\$(sed -n 's/^$name=//p' \"\$work/options\" | tail -n 1)"; done
}

# Neither other users nor git may see the copies.
make_directory() { mkdir -p "$copies" && echo '*' >"$copies/.gitignore"; }

# An earlier archive is never overwritten: it may have the only passphrase of a lost server's backups.
save_secrets() {
    file=$copies/secrets.tar
    make_directory
    server secrets >"$file.new" || die "cannot fetch the secrets from $host"
    if [ -e "$file" ] && ! cmp -s "$file" "$file.new"; then cp -p "$file" "${file%.tar}-until-$(date -u +%Y%m%dT%H%M%SZ).tar"; fi
    mv "$file.new" "$file"
    server saved
    if [ "$MODE" = recover ]; then remember $local_options; else remember $local_options $old_options; fi
    printf '%s\n' "$host" >"$memory/last-saved"
    echo "    saved the secrets in $file; --recover needs them, so keep a copy in a safe place"
}

has_dump() { (cd "$copies" && sha256 -c "$work/sums") >/dev/null 2>&1; }

save_dump() {
    server dump-sums >"$work/sums"
    if [ ! -s "$work/sums" ] || has_dump; then return; fi
    make_directory
    on_host 'tar -C /var/lib/gardenos/backup -cf - .' </dev/null | tar -C "$copies" -xf -
    has_dump || die "the copy of the backup in $copies is damaged"
    echo "    a copy of the dump is in $copies"
}

# ---- the run -----------------------------------------------------------------------------------------------

check() {
    say "check: verify that $host meets the requirements"
    [ -z "$settings" ] || send settings <"$settings"
    [ -z "$secrets" ] || lost_settings | send settings
    server check || case $? in
        255) die "the connection to $host was lost; nothing was done" ;;
        *) die "$host does not meet the requirements; nothing was done" ;;
    esac
    read_options
}

# yes_or_no QUESTION: both answers are kept and the run continues, so a slip must not count as no.
yes_or_no() {
    while printf '%s Type yes or no: ' "$1" >&2 && read -r answer; do
        case $answer in [Yy] | [Yy][Ee][Ss]) return 0 ;; [Nn] | [Nn][Oo]) return 1 ;; esac
    done
    die "nothing was changed"
}

# answer_questions: see gardenos-prod/host/questions.sh.
answer_questions() {
    on_host "touch $received/questions && cat $received/questions" </dev/null >"$work/questions"
    # The login scripts of the host may print other lines.
    grep -E '^[A-Z_]+ [a-z]+ [a-z-]+ ' "$work/questions" >"$work/open" || return 0
    while read -r option value otherwise question <&3; do
        if [ "$otherwise" = - ]; then
            confirmed "$question" || die "the answer was not 'yes', so nothing was changed"
        else
            yes_or_no "$question" || value=$otherwise
        fi
        echo "$option=$value"
    done 3<"$work/open" >"$work/answers"
    on_host "cat >>$received/options" <"$work/answers"
}

start() {
    answer_questions
    if [ "$MODE" != rollback ] && [ "$MODE" != undo ]; then
        [ "$MODE" = recover ] || remember $local_options $old_options
        [ "$BUILD" = no ] || send_files Cargo.toml Cargo.lock proto agent chaos-tests deploy/prebuilt deploy/systemd deploy/haproxy
        [ -z "$secrets" ] || send secrets.tar <"$secrets"
        send_images
    fi
    unfinished=yes
    server start
}

interrupted() {
    trap 'exit 130' INT
    say "stopping the deployment"
    server stop
    server follow || [ $? -eq 1 ]
    server seen
    unfinished=no
    exit 130
}

follow() {
    unfinished=yes result=3
    trap interrupted INT
    while [ "$result" -eq 3 ]; do
        server follow && result=0 || result=$?
        case $result,$MODE in
            1,* | 0,rollback) ;;
            0,rehearse) save_dump ;;
            0,*) save_secrets ;;
            3,*)
                save_dump
                save_secrets
                server copied
                ;;
            *) received='' && die "the connection to $host was lost" ;;
        esac
    done
    server seen
    unfinished=no
    return "$result"
}

ended() {
    [ "$unfinished" = no ] || echo "The deployment continues on the server. Run the same command to attach to it again." >&2
    [ -z "$received" ] || on_host "rm -rf $received" </dev/null 2>/dev/null || true
    rm -rf "$work"
}

work=$(mktemp -d) unfinished=no
trap ended EXIT
trap 'exit 130' INT TERM HUP
# The login scripts of the host may print other lines.
received=$(on_host 'mktemp -d /var/tmp/gardenos-received.XXXXXXXX' </dev/null | grep -x '/var/tmp/gardenos-received\.[A-Za-z0-9]*') ||
    die "cannot log in to $host with ssh; nothing was done"
send_files deploy/gardenos-prod deploy/monitoring deploy/Dockerfile deploy/docker deploy/lib/apt-wait
assignments MODE SIGN_UPS NEW_TABLES WITHOUT_SUPABASE WITHOUT_OLD BUILD YES ASK PUBLIC_HOST $old_options | send options
if server attach; then
    read_options
    follow
    [ "$MODE" != deploy ] || say "that was the earlier run; if files or options have changed since it began, run this command again"
else
    [ $? -eq 3 ] || exit 1
    check
    case $MODE in
        dry-run) server plan ;;
        save-secrets) save_secrets ;;
        *)
            start
            follow
            ;;
    esac
fi
