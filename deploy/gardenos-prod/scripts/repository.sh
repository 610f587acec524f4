# shellcheck shell=bash
# Access to the backup repository from a container of its own, which needs no running node. Sourced by lib.sh.
# shellcheck disable=SC2154 # stack is set by lib.sh

pgbackrest=(pgbackrest --config=/etc/gardenos/agent/pgbackrest.conf --stanza=gardenos)

# beside_repository DOCKER_RUN_ARGUMENT...: the container has the nodes' settings, and the repository or its network.
beside_repository() {
    local network=none type backups
    type=$(setting BACKUP_TYPE)
    [ "$type" != s3 ] || network=$(of_project database)
    backups=$(of_project backups)
    docker run --network "$network" --no-healthcheck --security-opt no-new-privileges --volume "$backups:/var/lib/pgbackrest${repository_mode:-:ro}" \
        --volume "$stack/runtime/postgres-1:/etc/gardenos/agent:ro" --volume "$stack/certs/clients:/etc/gardenos/certs:ro" "$@"
}

# in_repository PATH ARGUMENT...: runs pgBackRest, with another repository unless PATH is empty.
in_repository() {
    local image
    image=$(setting POSTGRES_IMAGE)
    beside_repository --rm --entrypoint '' "$image" "${pgbackrest[@]}" --log-level-console=error ${1:+"--repo1-path=$1"} "${@:2}" </dev/null
}

# repository_info PATH: prints pgBackRest's description as JSON. Exits if the repository cannot be read.
repository_info() {
    local info
    # pgBackRest reports an error in the repository as status 99, and exits with 0.
    if ! info=$(in_repository "$1" --output=json info) || [[ $info == *'"code":99'* ]]; then
        die "the backup repository cannot be read: ${info##*\"message\":}"
    fi
    printf '%s\n' "$info"
}

# backups_before PATH SECOND: prints the last WAL file, the label, the last LSN and the end of each backup that had ended
# before that second, oldest first.
backups_before() {
    local info
    info=$(repository_info "$1") || return
    { grep -oP '"(label|stop)":"?\K[^",}]+' <<<"$info" || true; } | paste -d ' ' - - - - | awk -v second="$2" '$4 < second'
}

# last_history PATH SECOND: prints the name of the highest history file that had been archived by then, and its path.
last_history() {
    in_repository "$1" repo-ls archive/gardenos --recurse --filter='\.history$' --output=json | tr '}' '\n' |
        sed -n 's|.*"\([^"]*/\([0-9A-F]\{8\}\)\.history\)".*"time":\([0-9]*\).*|\2 \1 \3|p' |
        awk -v second="$2" '$3 <= second {print $1, $2}' | LC_ALL=C sort | tail -n 1
}

lsn_number() { echo $(((16#${1%/*} << 32) + 16#${1#*/})); }

# last_in_history HISTORY: reads backups, and prints the label of the last one that ended before its timeline was left.
last_in_history() {
    local file label end left found=''
    while read -r file label end _; do
        left=$(awk -v timeline=$((16#${file:0:8})) '$1 == timeline {print $2}' <<<"$1")
        if [ -n "$left" ] && (($(lsn_number "$end") <= $(lsn_number "$left"))); then found=$label; fi
    done
    echo "$found" | grep .
}

# recovery_options PATH TIME: sets `recovery` to pgBackRest's options. An empty TIME is the end of the archive. After a
# restore, the latest timeline lacks what was given up, so recovery follows the one that was in use at TIME. The last
# backup before TIME may itself have been given up.
recovery_options() {
    local second=9999999999 backups newest last history label timeline=current
    [ -z "$2" ] || second=$(TZ=UTC date -d "$2" +%s.%6N 2>/dev/null) || die "'$2' is not a time: write it as in '2026-11-25 04:05:06+00'"
    backups=$(backups_before "$1" "${second%.*}") || exit
    [ -n "$backups" ] || die "the repository has no backup${2:+ from before $2}: nothing was changed"
    newest=${backups##*$'\n'}
    last=$(last_history "$1" "${second%.*}") || die "the archive's timelines cannot be listed"
    recovery=(${1:+"--repo1-path=$1"})
    # A repository lacks the history files from before it was used.
    if [ -n "$last" ] && ((16#${last:0:8} > 16#${newest:0:8})); then
        timeline=$((16#${last:0:8}))
        history=$(in_repository "$1" repo-get "archive/gardenos/${last#* }") || die "the history of timeline $timeline cannot be read"
        label=$(last_in_history "$history" <<<"$backups") || die "no backup leads to timeline $timeline: choose a time before it began"
        recovery+=("--set=$label")
    fi
    [ -z "$2" ] || recovery+=(--type=time "--target=$(date -u -d "@$second" '+%F %T.%6N+00')" "--target-timeline=$timeline" --target-action=promote)
}
