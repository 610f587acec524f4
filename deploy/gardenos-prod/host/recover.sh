# shellcheck shell=bash
# Saves the secrets off the host, and rebuilds the stack from them and from the backups in S3.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# secrets: prints an archive of everything that neither the backups nor the source tree have.
secrets() {
    local file files=(.env.production certs)
    for file in docker-compose.override.yml auth.env; do [ ! -e "$stack/$file" ] || files+=("$file"); done
    tar -C "$stack" --sort=name --mtime=@0 --numeric-owner -cf - "${files[@]}"
}

# unpack_secrets: installs the lost server's settings, and replaces those that named its addresses.
unpack_secrets() {
    local key address
    [ ! -e "$var/recover-from" ] || return 0
    tar -C "$stack" --numeric-owner -xpf "$var/secrets.tar"
    fit_memory
    for key in ETCD_{1,2,3}_STATE; do change "$key" new; done
    for key in "${binds[@]}"; do
        address=$(bound "$key")
        if [ -n "$(ip -o address show to "$address")" ]; then continue; fi
        say "warning: this host does not have the address $address of $key"
        if [ "$key" = BIND_PUBLIC ]; then change "$key" 0.0.0.0; else change "$key" 127.0.0.1; fi
    done
    [[ $(setting PUBLIC_HOST) == *[!0-9.]* ]] || change PUBLIC_HOST "$PUBLIC_HOST"
    repository_path >"$var/recover-from"
}

# The lost server's repository is only read. A recovery can therefore be repeated, and does no harm to the backups of a
# server that turns out to be running.
step_recover() {
    local from
    from=$(cat "$var/recover-from")
    # An interrupted attempt may have archived WAL already.
    new_repository
    logged "Compose cannot create the nodes" compose up --no-start --no-deps postgres-1 postgres-2 postgres-3
    logged "the database cannot be restored" "$stack/scripts/restore-cluster" --yes --from "$from"
    docker logs "$(container postgres-1)" 2>&1 | sed -n 's/.*last completed transaction was at log time //p' | tail -n 1 >"$var/recovered-until"
    logged "the bucket does not accept a new repository" "$stack/scripts/backup" check
    say "restored the database from $(setting BACKUP_S3_BUCKET)$from"
    if ! started storage || [ -n "$(setting STORAGE_S3_ENDPOINT)" ]; then return; fi
    logged "Compose cannot create Storage's volume" compose up --no-start --no-deps storage
    if [ -n "$("$stack/scripts/backup-files" info --from "$from")" ]; then
        "$stack/scripts/backup-files" restore --from "$from" | sed 's/^==>/   /'
    fi
    lost_files >"$var/lost-files"
}

# lost_files: prints the files that the database lists and the volume lacks, as BUCKET/NAME/VERSION.
lost_files() {
    target_script "$(leader_container)" "$(setting POSTGRES_DB)" >"$var/listed-files" <<'SQL'
select $$select concat_ws('/', bucket_id, name, version) from storage.objects order by 1$$ where to_regclass('storage.objects') is not null \gexec
SQL
    in_files "$var/listed-files:/listed:ro" "while IFS= read -r name; do [ -e \"/files/$(new_tenant)/\$name\" ] || echo \"\$name\"; done </listed"
}

losses() {
    say "commits after $(grep . "$var/recovered-until" || echo 'the end of the archived WAL') are lost, if there were any"
    [ ! -e "$var/lost-files" ] || say "uploaded files that the database lists and the backup lacks: $(wc -l <"$var/lost-files"), see $var/lost-files"
}
