# shellcheck shell=bash
# The stories of test-pages in which servers go down under a writer. Sourced.
# shellcheck disable=SC2154 # set by test-pages and hosts.sh
left=how-to/one-server-left.md

# start_writer HOSTS: an application on a host of its own inserts rows through these HAProxies, and records each
# acknowledged row with its time in milliseconds.
start_writer() {
    wait_for 60 "both standbys are synchronous" both_are_synchronous
    sql "$(primary)" 'CREATE TABLE ledger (n int)'
    start_hosts node9
    # It is no member, so `on_each` must skip it.
    unset 'nodes[-1]'
    clients=(node9)
    # shellcheck disable=SC2016 # for that shell
    on node9 systemd-run --quiet --unit writer -E "PGPASSWORD=$password-2" -E "PGHOST=$1" bash -c 'n=0
        while sleep 0.2; do
            timeout 20 psql -Xqw "port=5000 user=postgres connect_timeout=2" -c "INSERT INTO ledger VALUES ($$((++n)))" 2>/run/said &&
                [ ! -s /run/said ] && echo "$$n $$(date +%s%3N)" >>/run/acknowledged
        done'
}

acknowledged() { on node9 cat /run/acknowledged 2>/dev/null | wc -l; }
more_than() { [ "$(acknowledged)" -gt "$1" ]; }
writes_work() { wait_for 120 "the writer's rows are acknowledged" more_than "$(acknowledged || true)"; }

# none_lost [FIRST]: the primary has each acknowledged row, from this line of the record on.
none_lost() {
    writes_work
    on node9 tail -n "+${1:-1}" /run/acknowledged >"$work/acknowledged"
    sql "$(primary)" 'TABLE ledger' >"$work/rows"
    check "none of $(wc -l <"$work/acknowledged") acknowledged rows is lost" no grep -vxFf "$work/rows" <(cut -d ' ' -f 1 "$work/acknowledged")
    awk 'NR > 1 && $2 - last > gap { gap = $2 - last } { last = $2 } END { printf "    the longest pause was %.1f s\n", gap / 1000 }' "$work/acknowledged"
}

# can_lose_a_server NODE: etcd has three healthy members, and two standbys confirm commits.
can_lose_a_server() {
    [ "$(etcdctl_tls "$1" endpoint health --cluster 2>&1 | grep -c 'is healthy')" = 3 ] && on "$1" gardenctl doctor &&
        [ "$(on "$1" gardenctl list | grep -cE '[|] Quorum Standby +[|] streaming')" = 2 ]
}

# lead NODE: makes it the leader.
lead() { is_primary "$1" || on node1 gardenctl switchover --candidate "$1" --force >/dev/null; }

# only_node1_is_left LEADER
only_node1_is_left() {
    installed_cluster
    lead "$1"
    start_writer 10.0.0.1
    writes_work
    lose node2 node3
    wait_for 60 "writes have stopped" no is_primary node1
    check "list names the cause" grep 'etcd does not answer' <<<"$(on node1 gardenctl list 2>&1)"
    typed node1 "$(block $left '2. Make')"
    typed node1 "$(block $left '2. Make' 2)"
    check "etcd has one member" [ "$(cut -d , -f 3 "$work/node1")" = ' node1' ]
}

back_to_three() {
    local node server
    server=$(postmaster node1)
    wait_for 60 "the lost members have left the list" on node1 sh -c "! gardenctl list | grep -E '^[|] node[23]'"
    typed node1 "$(block $left '4. Remove')"
    # Strict mode has ended with the lost members.
    writes_work
    start_hosts node4 node5
    for node in node4 node5; do
        typed $node "$(block $install '1. Install')"
        typed node1 "$(block $left '5. Add' | sed "s/4/${node#node}/g; s|<garden/|<certs/|")"
        move node1 $node $node.bundle
        typed $node "$(block $left '5. Add' 2 | sed "s/node4/$node/; /apt-get/d")"
        writes_work
    done
    healthy
    wait_for 120 "the cluster can lose a server again" can_lose_a_server node1
    check "the primary was not restarted" [ "$(postmaster node1)" = "$server" ]
    on node1 systemctl restart garden-etcd
    wait_for 60 "also after a restart of the old member of etcd" can_lose_a_server node1
    lead node5
}

story_leader_left() {
    say "only the leader is left"
    only_node1_is_left node1
    back_to_three
    none_lost
}

story_standby_left() {
    local before
    say "only a standby is left"
    only_node1_is_left node2
    before=$(acknowledged)
    wait_for 60 "explain names the failover" on node1 sh -c "gardenctl explain | grep 'gardenctl failover garden --candidate node1'"
    typed node1 "$(block $left '3. Restore')"
    back_to_three
    # The forced failover may lose the rows before it.
    none_lost $((before + 1))
}
