# shellcheck shell=bash disable=SC2154,SC2317 # test-hosts sets the variables, and calls most functions indirectly
# Loses all hosts, and restores them with the commands of the page.
lost=how-to/lost-all-hosts.md spare=node4=10.0.0.4,node5=10.0.0.5,node6=10.0.0.6
# With its data in memory, a host would seem to have lost the volume of Debian's own cluster.
rebooted+=' node6 node7'

addresses() { printf '%s\n' "${nodes[@]/#node/10.0.0.}" | paste -sd ,; }

# start_client: a machine that is no host, and outlives them. It reads the kept directory's ca.crt.
start_client() {
    docker run --detach --name "$network-client" --network "$network" --ip 10.0.0.99 --volume "$work/admin:/admin" "${mounts[@]}" \
        --entrypoint sleep "$image" infinity >/dev/null
    clients+=(client)
}

# ask SQL: as the application, through any present host.
ask() { on client psql -XAtq "host=$(addresses) port=5000 $verified sslrootcert=/admin/garden/ca.crt" -c "$1"; }

# Tells the writer the present addresses, which is all that it needs to learn.
aim_writer() {
    echo "host=$(addresses) port=6432 $verified sslrootcert=/tmp/ca.crt" >"$work/admin/target.new"
    mv "$work/admin/target"{.new,}
}

# The writer logs in for each row, and prints the row's number, whether a standby was attached, and the time of the answer.
start_writer() {
    aim_writer
    ask 'CREATE TABLE ledger (n int PRIMARY KEY)'
    # shellcheck disable=SC2016 # for that shell
    on client bash -c 'until [ -e /admin/enough ]; do
        cat /admin/garden/ca.crt /admin/garden/*/ca.crt >/tmp/ca.crt 2>/dev/null
        n=$((n + 1))
        row=$(timeout 60 psql -XAtq -v ON_ERROR_STOP=1 "$(cat /admin/target)" -c "INSERT INTO ledger VALUES ($n) RETURNING n" \
            -c "SELECT count(*) FROM pg_stat_replication WHERE application_name LIKE \$\$node%\$\$" | xargs)
        [ -z "$row" ] || echo "$row $EPOCHREALTIME"; sleep 0.5; done' >"$work/acknowledged" 2>"$work/refused" &
    writer=$!
    : >"$work/given-up"
    writer_continues
}

stop_writer() {
    touch "$work/admin/enough"
    wait "$writer"
}

has_more_rows() { [ "$(wc -l <"$work/acknowledged")" -gt "$1" ]; }
writer_continues() { wait_for 120 "the writer commits" has_more_rows "$(($(wc -l <"$work/acknowledged") + 2))"; }

# give_up_since TIME: the rows that were acknowledged after this time, and until now, may be missing.
give_up_since() { awk -v since="$1" '$NF > since { print $1 }' "$work/acknowledged" >>"$work/given-up"; }

no_row_is_lost() {
    writer_continues
    cut -d ' ' -f 1 "$work/acknowledged" | grep -vxFf "$work/given-up" >"$work/wanted"
    ask 'SELECT n FROM ledger' >"$work/found"
    check "all $(wc -l <"$work/wanted") rows that must be there are there" no grep -vxFf "$work/found" "$work/wanted"
}

# lose_all_hosts: the rows up to this call have been archived, and the later ones may be lost.
lose_all_hosts() {
    local since=$EPOCHREALTIME leader file
    leader=$(primary)
    file=$(sql "$leader" 'SELECT pg_walfile_name(pg_switch_wal() - 1)')
    wait_for 60 "the WAL is archived" sh -c "find '$work/backups' -name '$file-*' | grep ."
    writer_continues
    lose "${nodes[@]}"
    give_up_since "$since"
    lost_at=$(date -u '+%F %T')
}

# restore_hosts HEADING HOSTS [OPTION...]: the hosts in `nodes` follow the page.
restore_hosts() {
    local before
    before=$(wc -l <"$work/acknowledged")
    admin "$(block $lost "$1" | sed "s/$spare/$2/") ${*:3}"
    aim_writer
    join_all $lost
    shown "${nodes[0]}" | sed -n '/In the repository/,$ { /==>/!p }'
    no_row_is_lost
    check "no commit was acknowledged without a standby" no grep -E '^[0-9]+ 0 ' <(tail -n +$((before + 1)) "$work/acknowledged")
}

period_begins_before() {
    local from
    from=$(on "${nodes[0]}" gardenctl backup list | tr -s ' \n' ' ' | grep -oP 'restorable from \K\S+ \S+')
    echo "$from"
    [[ -n $from && $from < $1 ]]
}

# has_old_protections BACKUP: a backup from before the loss.
has_old_protections() {
    local host=${nodes[0]}
    check "the owner's setting has stayed" [ "$(ask 'SHOW work_mem')" = 77MB ]
    check "the poolers are those of the new hosts" [ "$(on "$host" gardenctl show-config | sed -n 's/.*console: \(.*\):6432/\1/p' | paste -sd ,)" = "$(addresses)" ]
    check "the superuser has the kept password" on client sh -c \
        "psql -Xq 'host=$(addresses) port=5000 $verified sslrootcert=/admin/garden/ca.crt user=postgres password='\$(cat /admin/garden/postgres.password) -c 'SELECT 1'"
    check "the backups are proved" on "$host" gardenctl backup verify
    check "the earlier backup has stayed" on "$host" sh -c "gardenctl backup list | tee /dev/stderr | grep -F '$1'"
    tail -n 12 "$work/last" | sed 's/^/        /'
    check "the restorable period begins before the loss at $lost_at" period_begins_before "$lost_at"
    check "doctor finds no failure" on "$host" gardenctl doctor
    grep -E 'WARN' "$work/last" || true
}

newest_backup() { find "$work/backups" -type d -name '*F' -printf '%f\n' | sort | tail -n 1; }

# The client has no service and no file of the cluster.
kept_is_right() {
    docker cp "$built/garden-agent" "$network-client:/usr/local/bin/gardenctl"
    on client sh -c "cd /admin; $(block $lost 'Check the kept')"
}

production() {
    three_hosts
    start_client
    start_writer
    on node1 gardenctl backup now --full
    on node1 gardenctl edit-config --force -p work_mem=77MB >/dev/null
}

repository_state() { (cd "$work/backups" && find . -type f \( -name '*.history' -o -name garden.json \) -exec md5sum {} + | sort); }

rehearse() {
    local production=("${nodes[@]}") rows
    sql "$(primary)" "CREATE SUBSCRIPTION other CONNECTION 'host=10.0.0.99' PUBLICATION other WITH (connect = false)" 2>/dev/null
    on node1 gardenctl backup now
    sql "$(primary)" 'ALTER SUBSCRIPTION other SET (slot_name = NONE)'
    rows=$(repository_state)
    clients+=("${production[@]}") nodes=()
    fresh_hosts node7
    admin "$(block $lost Rehearse | sed "s/$spare/node7=10.0.0.7/")"
    docker cp "$work/admin/garden-rehearsal/node7.bundle" "$network-node7:/root"
    typed node7 "$(block $lost '2. Join' | sed s/node4/node7/)"
    check "the rehearsal has the rows" on node7 runuser -u postgres -- psql -XAt shop -c 'SELECT 1 / count(*) FROM ledger'
    check "its subscription leads nowhere" [ "$(sql node7 'SELECT subconninfo FROM pg_subscription')" = host=/nonexistent ]
    check "it archives nothing" [ "$(sql node7 'SHOW archive_mode') $(repository_state)" = "off $rows" ]
    check "it tells nobody" no on node7 grep logger /etc/garden-agent/patroni.yml
    lose node7
    nodes=("${production[@]}") clients=(client)
    sql "$(primary)" 'DROP SUBSCRIPTION other'
}

story_disaster() {
    local backup
    say "production, and a rehearsal beside it"
    production
    backup=$(newest_backup)
    cp "$work/admin/garden/node1.bundle" "$work"
    rm "$work"/admin/garden/*.bundle
    rehearse
    kept_is_right

    say "all hosts are lost; bad input"
    lose_all_hosts
    fresh_hosts node1 node2 node3
    on_all 'apt-get install ./garden-*.deb'
    docker cp "$work/node1.bundle" "$network-node1:/root"
    refuses --restore-from on node1 gardenctl join node1.bundle
    refuses --restore-from on node1 sh -c "gardenctl init $members --backup /mnt/backups; gardenctl join garden/node1.bundle"
    echo wrong >"$work/admin/wrong"
    admin "gardenctl init $members --backup /mnt/backups --passphrase-file wrong --old-cluster-is-gone --dir other" >/dev/null
    docker cp "$work/admin/other/node1.bundle" "$network-node1:/root"
    refuses passphrase on node1 gardenctl join node1.bundle
    refuses passphrase on client gardenctl check-kept /admin/other
    admin "gardenctl init $members --restore-from garden --old-cluster-is-gone --to 2020-01-01" >/dev/null
    give node1
    refuses 'cannot be restored' on node1 gardenctl join node1.bundle
    unchanged node1

    say "a target beyond the archive fails, and is corrected while each command is killed"
    admin "gardenctl init $members --restore-from garden --old-cluster-is-gone --to '1 second ago'" >/dev/null
    give node1
    give node2
    typed node1 'gardenctl join node1.bundle'
    refuses 'accept' on node2 gardenctl join node2.bundle
    tar -C "$work/admin" -c garden | docker exec -i "$network-node3" tar -C /root -x
    typed node3 "kill-at-each rename gardenctl init $members --restore-from garden --old-cluster-is-gone"
    tail -n 1 "$work/node3"
    on node3 tar -c --remove-files garden | tar -C "$work/admin" -x
    wait_for 120 "the other host has failed, too" on node1 systemctl is-failed garden-agent
    for node in "${nodes[@]}"; do give "$node"; done
    # shellcheck disable=SC2016 # for that shell
    on_all 'at=line; [ $HOSTNAME != node1 ] || at=rename; kill-at-each $at gardenctl join $HOSTNAME.bundle'
    tail -qn 3 "$work"/node[123]
    no_row_is_lost
    has_old_protections "$backup"

    say "all hosts and the directory are lost"
    lose_all_hosts
    mv "$work/admin/garden/backup.passphrase" "$work/admin"
    rm -r "$work/admin/garden"
    fresh_hosts node4 node5 node6
    restore_hosts 'If the directory is lost' $spare
    has_old_protections "$backup"
    stop_writer
}

# timed WHAT COMMAND...: prints the seconds, and leaves them in `took`.
timed() {
    local begin=$EPOCHREALTIME
    "${@:2}" >/dev/null
    took=$(awk "BEGIN { printf \"%.1f\", $EPOCHREALTIME - $begin }")
    echo "    $1: $took s"
}

first_strict_commit() {
    admin "$1" >/dev/null
    for node in "${nodes[@]}"; do give "$node"; done
    # shellcheck disable=SC2016 # for that shell
    on_all 'apt-get install ./garden-*.deb; gardenctl join $HOSTNAME.bundle' &
    joining=$!
    until on client psql -Xq "host=$(addresses) port=5000 $verified sslrootcert=/admin/garden/ca.crt user=postgres dbname=postgres password=$(cat "$work/admin/garden/postgres.password")" \
        -c "SELECT 1 / count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'" -c 'SELECT pg_current_xact_id()' -v ON_ERROR_STOP=1 2>/dev/null; do
        kill -0 "$joining" 2>/dev/null || wait "$joining"
        sleep 0.5
    done
}

# Prints times, and asserts none.
story_disaster_times() {
    local parts=() leader data=/var/lib/postgresql
    fresh_hosts node1 node2 node3
    start_client
    timed "an empty installation" first_strict_commit "$(block "$install" '1. Make')"
    parts+=("$took")
    wait "$joining"
    leader=$(primary)
    on "$leader" runuser -u postgres -- pgbench -qi -s "${SCALE:-137}" 2>/dev/null
    on "$leader" gardenctl backup now --full
    on "$leader" gardenctl backup verify
    echo "    the data: $(sql "$leader" "SELECT pg_size_pretty(pg_database_size('postgres'))")"
    timed "a restore by pgBackRest alone" on "$leader" runuser -u postgres -- sh -c \
        "pgbackrest --config \$(echo $data/*/garden.garden/pgbackrest.conf) --lock-path /tmp/locks --stanza garden --pg1-path $data/alone restore"
    parts+=("$took")
    timed "one clone" on "$(printf '%s\n' "${nodes[@]}" | grep -vm 1 "$leader")" bash -c \
        "gardenctl reinit garden \$HOSTNAME --force --wait"
    parts+=("$took")
    lose "${nodes[@]}"
    fresh_hosts node4 node5 node6
    date '+    %T the restore begins'
    timed "from empty hosts to the first strict commit" first_strict_commit "$(block $lost '1. Make')"
    awk "BEGIN { printf \"    that is %.2f times the sum\n\", $took / (${parts[0]} + ${parts[1]} + ${parts[2]}) }"
    wait "$joining"
    for node in "${nodes[@]}"; do on "$node" journalctl -q -u garden-agent; done |
        grep -E 'Started|restoring backup|Recovered|initialized a new|bootstrap|basebackup|replica has been|streaming' | sort | cut -c 8-160 | uniq -f 4 | head -n 40
}
