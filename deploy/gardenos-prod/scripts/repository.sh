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

# timelines_at PATH SECOND: prints each timeline that had begun by then, in ascending order, and `backup` or `history`
# for the evidence. A repository lacks the history files from before it was used.
timelines_at() {
    local info histories
    info=$(repository_info "$1") || return
    histories=$(in_repository "$1" repo-ls archive/gardenos --recurse --filter='\.history$' --output=json) || return
    {
        tr '}' '\n' <<<"$histories" | sed -n 's/.*\([0-9A-F]\{8\}\)\.history".*"time":\([0-9]*\).*/\1 \2 history/p'
        grep -oP '"stop":"?\K([0-9A-F]{8}(?=[0-9A-F]{16}")|[0-9]+(?=}))' <<<"$info" | paste -d ' ' - - | sed 's/$/ backup/'
    } | awk -v second="$2" '$2 <= second {print $1, $3}' | LC_ALL=C sort -k 1,1 -k 2,2r
}

# recovery_options PATH TIME: sets `recovery` to pgBackRest's options. An empty TIME is the end of the archive. After a
# restore, the latest timeline lacks what was given up, so recovery follows the one that was in use at TIME.
recovery_options() {
    local second last timeline=current
    recovery=(${1:+"--repo1-path=$1"})
    [ -n "$2" ] || return 0
    second=$(TZ=UTC date -d "$2" +%s.%6N 2>/dev/null) || die "'$2' is not a time: write it as in '2026-11-25 04:05:06+00'"
    last=$(timelines_at "$1" "${second%.*}" | tail -n 1) || die "the repository has no backup that can be read"
    [[ $last != *history ]] || timeline=$((16#${last% *}))
    recovery+=(--type=time "--target=$(date -u -d "@$second" '+%F %T.%6N+00')" "--target-timeline=$timeline" --target-action=promote)
}
