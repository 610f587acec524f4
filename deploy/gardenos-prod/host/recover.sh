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
    logged "the database cannot be restored" "$stack/scripts/create-from-backup" --yes --from "$from"
    docker logs "$(container postgres-1)" 2>&1 | sed -n 's/.*The last restored transaction is from \([0-9: .+-]*[0-9]\).*/\1/p' | tail -n 1 >"$var/recovered-until"
    logged "the bucket does not accept a new repository" "$stack/scripts/backup" check
    say "restored the database from $(setting BACKUP_S3_BUCKET)$from"
    started storage || return 0
    if [ -n "$(setting STORAGE_S3_ENDPOINT)" ]; then
        "$stack/scripts/repair-files" </dev/null || warn "not all uploaded files are back; scripts/repair-files tries again"
    else
        recover_files "$from"
    fi
}

# Files that no backup has are reported as lost. A backup that cannot be read fails the step.
recover_files() {
    local saved
    create_storage_volume
    saved=$("$stack/scripts/backup-files" info --from "$1")
    [ -z "$saved" ] || "$stack/scripts/backup-files" restore --from "$1" | sed 's/^==>/   /'
    rm -f "$stack/runtime/lost-files"
    "$stack/scripts/repair-files" --from "$1" >"$var/last.log" 2>&1 </dev/null || [ -s "$stack/runtime/lost-files" ] ||
        { cat "$var/last.log" >&2 && die "the uploaded files cannot be restored"; }
    cp "$stack/runtime/lost-files" "$var/lost-files"
}

losses() {
    say "commits after $(grep . "$var/recovered-until" || echo 'the end of the archived WAL') are lost, if there were any"
    [ ! -e "$var/lost-files" ] || say "uploaded files that the database lists and the backup lacks: $(wc -l <"$var/lost-files"), see $var/lost-files"
}
