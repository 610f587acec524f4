# shellcheck shell=bash
# Restores a backup and checks it. Sourced after lib.sh, by a script whose `inside COMMAND...` runs a command in a scratch
# container of the nodes' image.
# shellcheck disable=SC2154 # from lib.sh

data=/var/lib/postgresql/data/pgdata
psql=(psql -h /tmp -U postgres -XAtq -v ON_ERROR_STOP=1 -d postgres)
sql() { inside env "PGOPTIONS=$safe_path" "${psql[@]}" -c "$1"; }

# The restored server must not archive into the repository, nor wait for standbys, nor run the jobs of pg_cron; connections
# are local.
start_server() {
    inside pg_ctl -D $data -w -t 3600 -s -l /tmp/server.log start -o "-c listen_addresses= -c unix_socket_directories=/tmp \
        -c archive_mode=off -c shared_preload_libraries= -c synchronous_standby_names= -c ssl=off -c hba_file=$data/pg_hba.conf -c shared_buffers=128MB \
        -c hot_standby=on" && return
    inside tail -n 20 /tmp/server.log >&2
    die "the restored server does not start"
}
progress() { sql 'select pg_last_wal_replay_lsn()'; }
promoted() { sql 'select pg_is_in_recovery()' | grep -x f; }
has_ended() { promoted || ! inside test -e $data/postmaster.pid; }

# drill [QUERY...]: restores with the options that recovery_options has chosen, and leaves the server stopped.
# shellcheck disable=SC2120 # not every caller has queries
drill() {
    local begin=$SECONDS reached query databases database
    say "restoring"
    inside "${pgbackrest[@]}" --log-level-console=warn "${recovery[@]}" restore
    inside bash -c "echo 'local all all trust' > $data/pg_hba.conf"
    start_server
    wait_until 600 has_ended || die "the restored server has replayed no WAL for ten minutes"
    promoted >/dev/null 2>&1 || { inside tail -n 20 /tmp/server.log >&2 && die "the restored server has stopped"; }
    reached=$(sql "select pg_current_wal_lsn() || ', timeline ' || timeline_id from pg_control_checkpoint()")
    say "up after $((SECONDS - begin)) s, at $reached"
    inside sed -n 's/.*last completed transaction was at log time /==> the last restored commit is from /p' /tmp/server.log
    # The operator's own queries keep the database's search_path.
    for query in "$@"; do inside "${psql[@]}" -c "$query"; done
    databases=$(sql 'select datname from pg_database where datallowconn')
    while IFS= read -r database; do
        # Reads every row of every table.
        inside pg_dump -h /tmp -U postgres -d "$database" -f /dev/null
        say "$database can be read from end to end"
    done <<<"$databases"
    inside pg_ctl -D $data -w -s -m fast stop
    inside pg_checksums --check -D $data | sed 's/^/    /'
}
