# shellcheck shell=bash
# The extensions that an owner's own node image adds, and that CUSTOM_EXTENSIONS names. Sourced after lib.sh.
# shellcheck disable=SC2154 # stack is set by lib.sh

# custom_extensions: prints their names, one per line.
custom_extensions() { setting CUSTOM_EXTENSIONS | tr -s ', ' '\n' | grep . || true; }
has_vault() { grep -qx supabase_vault <<<"$(custom_extensions)"; }

# custom_libraries: prints those that work only if they are preloaded.
custom_libraries() { custom_extensions | grep -xE 'pg_net|supabase_vault' || true; }

# node_images: prints the images on this host with which a node may start next: the configured one, and those of the
# existing containers. Kubernetes has them elsewhere.
node_images() {
    local nodes
    command -v docker >/dev/null || return 0
    nodes=$(docker ps -aq --filter 'name=^gardenos-postgres-[123]-prod$') || no_docker
    {
        docker image inspect -f '{{.Id}}' "$(setting POSTGRES_IMAGE)" || true
        xargs -r docker inspect -f '{{.Image}}' <<<"$nodes" || true
    } 2>/dev/null | grep . | sort -u || true
}

# preloaded IMAGE...: prints shared_preload_libraries, without the libraries that one of these images lacks, because
# PostgreSQL would not start.
preloaded() {
    local library image installed list
    list=$(sed -n 's/^ *shared_preload_libraries: *//p' "$stack/patroni/patroni-common.yml" | tr -d " \"'")
    for library in $(custom_libraries); do
        for image in "$@"; do
            installed=$(docker run --rm --network none --entrypoint sh "$image" -c 'ls /usr/lib/postgresql/*/lib' </dev/null) ||
                die "cannot look for $library in the image $image"
            grep -qx "$library.so" <<<"$installed" || { warn "$library is not loaded until all nodes have an image with it" && continue 2; }
        done
        list+=,$library
    done
    echo "$list"
}

# extensions_yml DATABASE: the nodes' settings for these extensions.
extensions_yml() {
    local libraries ids=''
    [ -z "$(custom_libraries)" ] || ids=$(node_images) || exit
    # shellcheck disable=SC2086 # one ID per line
    libraries=$(preloaded $ids) || exit
    cat <<END
# Written by scripts/configure.
postgresql:
  parameters:
    shared_preload_libraries: $libraries
    pg_net.database_name: "$1"
    vault.getkey_script: /usr/local/share/gardenos/vault-key
END
}
