# shellcheck shell=bash
# Returns to the old database, and protects the cluster that was in use from the next deployment.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

is_primary() { [ "$(target_sql "$1" postgres 'select pg_is_in_recovery()')" = f ]; }

# end_writes LEADER: stops everything but the leader and etcd. Without a standby, the leader acknowledges no commit, even
# to a client of its own port, and no failover can interrupt the dump.
end_writes() {
    local running others
    running=$(docker ps --filter "label=com.docker.compose.project=$(setting COMPOSE_PROJECT_NAME)" --format '{{.Names}}')
    mapfile -t others < <(grep -vxE "$1|gardenos-etcd-[123]-prod" <<<"$running")
    # If this process is killed, a deployment starts them again.
    forget nodes haproxy supabase publish
    if [ "${#others[@]}" -gt 0 ]; then
        # shellcheck disable=SC2064 # the names are known now
        trap "rm -f $var/rolled-back; docker start ${others[*]} >/dev/null && say 'nothing was rolled back; the new stack runs again'" EXIT
        docker stop "${others[@]}" >/dev/null
    fi
    # If etcd stalls while the standbys stop, the leader steps down, and is elected again unless another has led.
    wait_until 30 is_primary "$1" || die "the leader has just changed; run the command again"
    # A commit that waits for a standby keeps its locks, such as that of a pg_cron job, and would block the dump.
    docker exec --detach -e "PGOPTIONS=$safe_path" "$1" psql -U postgres -d postgres -Xqc "do 'begin
        while not exists (select from pg_stat_replication where usename = ''replicator'') loop
            perform pg_terminate_backend(pid) from pg_stat_activity where wait_event = ''SyncRep'';
            perform pg_sleep(0.5), pg_stat_clear_snapshot();
        end loop; end'"
}

# dump_new LEADER: the databases that were moved keep their numbers, and those created since follow.
dump_new() {
    local dir databases database n=0
    dir=$var/after-cutover-$(date -u +%Y%m%dT%H%M%SZ)
    databases=$(target_sql "$1" postgres 'select datname from pg_database where datallowconn and not datistemplate order by 1')
    rm -rf "$var/dumping"
    mkdir "$var/dumping"
    cat "$var/final/databases" - <<<"$databases" | awk '!seen[$0]++' >"$var/dumping/databases"
    while IFS= read -r database <&3; do
        n=$((n + 1))
        grep -qxF -- "$database" <<<"$databases" || continue
        docker exec "$1" pg_dump -U postgres -Fc -d "$database" </dev/null >"$var/dumping/$n.dump"
    done 3<"$var/dumping/databases"
    sync -f "$var/dumping"
    mv "$var/dumping" "$dir"
    ln -sfn "${dir##*/}" "$var/after-cutover"
    echo "$dir" >"$var/rolled-back"
    say "dumped the new cluster to $dir"
}

# Stops the new stack, keeping its volumes and settings, and makes the old database writable.
rollback() {
    local name
    if done_before cutover once; then
        # Data written since the cutover exists only in the new cluster.
        done_at cutover >"$var/last-cutover"
        if name=$(leader_container); then
            end_writes "$name"
            dump_new "$name"
        else
            [ "$YES" = yes ] || die "the new cluster has no leader, so data written since the cutover, $(done_at cutover), cannot be saved; use --yes to roll back anyway"
            touch "$var/rolled-back"
        fi
    fi
    if [ "$WITHOUT_OLD" = no ]; then
        release_old
        trap - EXIT
        until_true 10 "the old database accepts writes" old_accepts_writes
    fi
    trap - EXIT
    for name in /etc/systemd/system/gardenos-*.timer; do [ ! -e "$name" ] || systemctl disable --now --quiet "${name##*/}"; done
    if [ -e "$settings" ]; then compose down --remove-orphans >/dev/null 2>&1 </dev/null || die "Compose cannot stop the new stack"; fi
    forget restore supabase verify compare backups cutover publish etcd nodes haproxy repository
    forget_release
    say "the new stack is stopped; its volumes, settings and dumps are kept"
}

# check_rolled_back: another move deletes the cluster that was in use, so the operator must agree.
check_rolled_back() {
    local dump text='the cluster that was in use until the rollback is deleted, with its local backups'
    [ -e "$var/rolled-back" ] && [ -e "$var/restore-began" ] && ! done_before restore once || return 0
    dump=$(<"$var/rolled-back")
    text+=" and all writes since $(cat "$var/last-cutover" 2>/dev/null || echo the cutover)"
    if [ "$WITHOUT_OLD" = yes ]; then
        finding "the stack was rolled back, and there is no old database: an empty one would replace the cluster that was in use. Start that cluster with /opt/gardenos-prod/scripts/compose up -d, or name the old server"
    elif [ -z "$dump" ]; then
        finding "$text, and the rollback could not dump it: save what you need from its volumes, then delete $var/rolled-back on the server"
    elif [ "$ASK$YES" = nono ] && [ "$MODE" != dry-run ]; then
        finding "$text; its dump stays in $dump. Run this on a terminal, or add --yes"
    else
        warn "$text; its dump stays in $dump"
    fi
}
