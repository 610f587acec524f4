# shellcheck shell=bash
# Keeps the release that runs when an update begins, for undo.sh.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# Besides the owner's files and the installation's records, this directory has:
#
#   files.tar    the release's files                  added        the files that updates have installed since
#   containers   SERVICE NAME ID of each image        runtime      the names of the generated configuration files
#   formats      see stored_formats                   date         when the update began
#   unrecorded   the release kept no copy of the settings that it had applied
#   unfinished   neither an update nor its undo has succeeded yet, so what is installed must not replace this release
previous=$var/previous
owners_files=(.env.production auth.env docker-compose.override.yml)
install_records=(tree images build.log without-supabase)
# An image needs a tag of its own, because its name may be given to another one.
kept_images=gardenos/kept

# stack_containers: prints SERVICE NAME for each container, whether it runs or not.
stack_containers() {
    docker ps -a --filter "label=com.docker.compose.project=$(setting COMPOSE_PROJECT_NAME)" --format '{{.Label "com.docker.compose.service"}} {{.Names}}'
}

# used_images: prints SERVICE NAME ID. A stack without containers would start from the images that its settings name.
used_images() {
    local containers service name
    containers=$(stack_containers) || no_docker
    if [ -n "$containers" ]; then
        while read -r service name; do echo "$service $(docker container inspect -f '{{.Config.Image}} {{.Image}}' "$name")"; done <<<"$containers"
    else
        for service in POSTGRES ETCD HAPROXY PGBOUNCER; do
            name=$(setting "${service}_IMAGE")
            docker image inspect -f "- $name {{.Id}}" "$name" 2>/dev/null || true
        done
    fi | sort
}

# image_key SERVICE: prints the name of the setting for its image.
image_key() {
    local name=${1%-[123]}
    name=${name//-/_}
    echo "${name^^}_IMAGE"
}

# ask_cluster DATABASE SQL: for queries that a standby can answer if there is no leader.
ask_cluster() {
    local node rows
    for node in $(leader) postgres-{1,2,3}; do
        if rows=$(timeout 60 docker exec -i -e "PGOPTIONS=$safe_path" -e "PGDATABASE=$1" "$(container "$node")" \
            psql -U postgres -XAtq -v ON_ERROR_STOP=1 -f - <<<"$2" 2>/dev/null); then
            [ -z "$rows" ] || printf '%s\n' "$rows"
            return 0
        fi
    done
    return 1
}

# ask_each_database SQL
ask_each_database() {
    local databases database
    databases=$(ask_cluster postgres 'select datname from pg_database where datallowconn and not datistemplate') || return
    while IFS= read -r database; do ask_cluster "$database" "$1" || return; done <<<"$databases"
}

# stored_formats: prints what a program leaves in the database, and an earlier program may not understand.
stored_formats() {
    ask_each_database "select 'PostgreSQL ' || current_setting('server_version_num')::int / 10000;
        select 'extension ' || extname from pg_extension;
        select format('select %L || %I from %s', service || ' ', attname, attrelid::regclass) from (values
                ('Auth', 'auth.schema_migrations', 'version'), ('Storage', 'storage.migrations', 'name'),
                ('Realtime', '_realtime.schema_migrations', 'version'), ('Realtime', 'realtime.schema_migrations', 'version')
            ) logs(service, name, key)
            join pg_class c on c.oid = to_regclass(name) and relkind = 'r' join pg_attribute on (attrelid, attname) = (c.oid, key) \\gexec" | sort -u
}

runtime_files() { (cd "$stack/runtime" && find postgres-[123] haproxy gateway -name '*.yml' ! -name 50-restore.yml -o -name '*.cfg' | sort); }

# copy_present FROM TO NAME...: copies the files that exist, and removes the others from TO.
copy_present() {
    local name
    for name in "${@:3}"; do
        if [ -e "$1/$name" ]; then cp -p "$1/$name" "$2/$name"; else rm -f "$2/$name"; fi
    done
}

# release_files: prints an archive of what an installation replaces. Files that the owner has put beside it are no part of it.
release_files() {
    local path paths=()
    for path in "${sources[@]/#/$received/}" "$received"/deploy/{monitoring,Dockerfile,docker,gardenos-prod/{*,.env.production.example}}; do
        path=${path#"$received"/}
        [ ! -e "$base/$path" ] || paths+=("$path")
    done
    tar -C "$base" -cf - "${paths[@]}"
}

# untag_images [FILE]: releases the kept images, except those whose ID is in FILE.
untag_images() {
    local tag
    for tag in $(docker images --format '{{.Tag}}' "$kept_images"); do
        # Docker refuses to remove the last tag of an image that is in use.
        grep -qF "$tag" "${1:-/dev/null}" || docker rmi "$kept_images:$tag" >/dev/null 2>&1 || true
    done
}

save_release() {
    local new=$previous.new from=$stack/runtime/applied service name id
    local settings=$new/.env.production
    rm -rf "$new"
    mkdir "$new"
    [ -e "$from/.env.production" ] || { from=$stack && touch "$new/unrecorded"; }
    copy_present "$from" "$new" "${owners_files[@]}"
    copy_present "$var" "$new" "${install_records[@]}"
    release_files >"$new/files.tar"
    runtime_files >"$new/runtime"
    used_images >"$new/containers"
    while read -r service name id; do
        docker tag "$id" "$kept_images:${id#*:}" || warn "the image of $service cannot be kept for --undo"
        # The settings may already name the next image.
        [ "$service" = - ] || [ "$(setting_or "$(image_key "$service")" "$name")" = "$name" ] || set_setting "$(image_key "$service")" "$name"
    done <"$new/containers"
    stored_formats >"$new/formats" || rm "$new/formats"
    date -u '+%F %T UTC' >"$new/date"
    touch "$new/added" "$new/unfinished"
    sync -f "$new"
    rm -rf "$previous"
    mv "$new" "$previous"
    untag_images "$previous/containers"
    say "kept the present files, settings and images for --undo"
}

is_update() {
    [ "$MODE" != recover ] && in_use && [ ! -e "$var/staged" ] || return 1
    ! is_installed || [ -e "$received/images.tar" ] || ! is_done settings || ! is_done publish
}

# keep_release: comes before the first change.
keep_release() {
    local path
    if [ ! -e "$previous/unfinished" ]; then
        is_update || return 0
        save_release
    fi
    received_archive | tar --quoting-style=literal -tf - | while IFS= read -r path; do
        [[ $path == */ || -e $base/$path ]] || printf '%s\n' "$path"
    done >>"$previous/added"
}

forget_release() {
    [ -e "$previous" ] || return 0
    rm -rf "$var/undone"
    mv "$previous" "$var/undone"
    untag_images
}
