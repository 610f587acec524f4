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

# repository_location [PATH]: prints the repository as the agents name it. PATH selects another one in the bucket.
repository_location() {
    local type bucket path
    type=$(setting BACKUP_TYPE) bucket=$(setting BACKUP_S3_BUCKET) path=$(repository_path)
    if [ "$type" = s3 ]; then echo "s3://$bucket${1:-$path}"; else echo "${1:-/var/lib/pgbackrest}"; fi
}

# in_repository COMMAND...: in a container of the nodes' image.
in_repository() {
    local image
    image=$(setting POSTGRES_IMAGE)
    beside_repository --rm --entrypoint '' "$image" "$@" </dev/null
}

# repository_info: prints pgBackRest's description as JSON. Exits if the repository cannot be read.
repository_info() {
    local info
    # pgBackRest reports an error in the repository as status 99, and exits with 0.
    if ! info=$(in_repository "${pgbackrest[@]}" --log-level-console=error --output=json info) || [[ $info == *'"code":99'* ]]; then
        die "the backup repository cannot be read: ${info##*\"message\":}"
    fi
    printf '%s\n' "$info"
}

# end_bootstrap LEADER_CONTAINER: a cluster from a backup only reads the repository of the lost one, until it takes over.
end_bootstrap() {
    docker exec "$1" gardenctl backup take-over --force </dev/null || die "the new cluster cannot write to the repository; correct the cause, and run scripts/restore-cluster again"
    apply_config "$1"
    rm "$stack"/runtime/postgres-[123]/50-restore.yml
}

# recovery PATH TIME: sets `recover` to the command that recovers a copy. An empty TIME is the end of the archive.
recovery() {
    local location
    location=$(repository_location "$1")
    recover=(garden-agent recover /etc/gardenos/agent --into /var/lib/postgresql/data/copy --to "${2:-latest}" ${1:+--from "$location"})
}
