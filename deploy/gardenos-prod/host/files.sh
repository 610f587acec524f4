# shellcheck shell=bash
# Migrates the uploaded files of an old Supabase, whose database stores only their names.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# old_files: prints the old Storage directory, from --old-files or from the container's mounts.
old_files() {
    local names name
    if [ -n "${OLD_FILES:-}" ]; then printf '%s' "$OLD_FILES" && return; fi
    command -v docker >/dev/null || return 0
    names=$(docker ps -aq --filter name=supabase-storage </dev/null) || no_docker
    for name in $names; do
        docker inspect -f '{{range .Mounts}}{{if eq .Destination "/var/lib/storage"}}{{.Source}}{{end}}{{end}}' "$name" </dev/null
    done | head -n 1
}

# known_files: prints the number of files that the old databases list.
known_files() { old_rows storage.objects; }

# tenant DIRECTORY: prints the subdirectory with the files. Storage uses S3_BUCKET/TENANT even without S3, and keeps
# unfinished uploads in multiparts/ID.
tenant() {
    local found
    mapfile -t found < <(find "${1%/}/" -mindepth 2 -maxdepth 2 -type d ! -path "${1%/}/multiparts/*" 2>/dev/null)
    [ "${#found[@]}" -eq 1 ] && printf '%s' "${found[0]}"
}

check_files() {
    local known dir
    if [ "$WITHOUT_OLD" = yes ] || [ "$WITHOUT_SUPABASE" = yes ] || [ "${OLD_FILES:-}" = none ]; then return; fi
    known=$(known_files) || { finding "cannot read which uploaded files the old databases list" && return; }
    [ "$known" -gt 0 ] || return 0
    [ -z "$(chosen STORAGE_S3_ENDPOINT)" ] ||
        finding "the old server has uploaded files, and the new Storage has a bucket: copy them there by hand (below $(chosen STORAGE_TENANT | grep . || echo gardenos)/), then continue with --old-files none"
    dir=$(old_files)
    tenant "${dir:-/nonexistent}" >/dev/null ||
        finding "the old database lists $known uploaded files, which were not found ${dir:+in $dir or }through a container supabase-storage: give the old Storage directory (volumes/storage) with --old-files DIR, or skip the files with --old-files none"
}

# copy_files: fills the new Storage volume before the service starts. Extended attributes hold the content types, so
# they are copied too. The old Storage accepts no uploads meanwhile, because its database is locked.
copy_files() {
    local known from to
    if [ "$WITHOUT_OLD" = yes ] || [ "${OLD_FILES:-}" = none ] || done_before cutover once; then return; fi
    known=$(known_files) || die "cannot read which uploaded files the old databases list"
    [ "$known" -gt 0 ] || return 0
    from=$(tenant "$(old_files)") || die "the old Storage's directory cannot be found: --old-files"
    to=$(storage_tenant)
    create_storage_volume
    in_files "$from:/old:ro" "mkdir -p '/files/$to' && cp -a --update /old/. '/files/$to/'"
    say "copied $(in_files "$from:/old:ro" 'find /old -type f | wc -l') uploaded files from $from"
}

create_storage_volume() { logged "Compose cannot create Storage's volume" compose up --no-start --no-deps --no-recreate storage; }

# in_files VOLUME COMMAND: runs the command in Storage's volume, as root like Storage itself.
in_files() {
    docker run --rm --network none --user 0 --entrypoint bash -v "$1" -v "$(setting COMPOSE_PROJECT_NAME)_storage-data:/files" \
        "$(setting POSTGRES_IMAGE)" -ec "$2" </dev/null
}
