# shellcheck shell=bash disable=SC2154,SC2317 # test-hosts sets the variables, and calls most functions indirectly
# Hosts from the packages, `init` and `join` of the last release get today's packages under a writer, and then follow the
# changelog's steps.

# released_packages PROGRAMS: that release's own script packs its programs, in $work/released.
released_packages() {
    mkdir "$work/released"
    git clone --quiet --shared --no-checkout "$project" "$work/released-source"
    git -C "$work/released-source" checkout --quiet --detach "$released_commit"
    "$work/released-source/deploy/package" --programs "$1" --deb "$work/released/garden-agent_0.deb"
}

released_block() { project=$work/released-source block "$install" "$1"; }

released_hosts() {
    local programs node
    # shellcheck source=deploy/lib/versions.sh
    source "$project/deploy/lib/versions.sh"
    find_cargo
    programs=${GARDEN_RELEASED:-$(released_agent)}
    released_packages "$programs"
    fresh_hosts node1 node2 node3
    ln -sf "$programs/gardenctl" "$work/admin/gardenctl"
    admin "$(released_block '1. Make')"
    ln -sf "$built/garden-agent" "$work/admin/gardenctl"
    for node in "${nodes[@]}"; do
        cp "$work/admin/garden/$node.bundle" "$work/released"
        docker cp "$work/released" "$network-$node:/root"
    done
    # shellcheck disable=SC2016 # for the hosts' shells
    on_all "cd released; $(released_block '2. Join' | sed 's/node1/$HOSTNAME/')"
    wait_for 120 "both standbys are synchronous" are_synchronous node2 2
    create_shop
}

# replace_package NODE: the agent changes, and PostgreSQL does not notice.
replace_package() {
    local server before
    server=$(postmaster "$1") before=$(agent "$1")
    typed "$1" 'apt-get install ./garden-*.deb'
    check "$1 reports a smooth upgrade" grep 'PostgreSQL kept running' "$work/$1"
    check "it has a new agent" [ "$(agent "$1")" != "$before" ]
    check "it has the same PostgreSQL" [ "$(postmaster "$1")" = "$server" ]
    check "its configuration is valid" on "$1" runuser -u postgres -- env --chdir=/ \
        garden-agent --validate-config --ignore-listen-port /etc/garden-agent/patroni.yml
    wait_for 60 "its PgBouncer refuses roles without a password" on "$1" grep 'passwd IS NOT NULL' /etc/garden-agent/pgbouncer.ini
    writer_continues
}

replace_guardian() {
    on "$1" systemctl restart garden-agent
    wait_for 120 "$1 is ready" on "$1" curl -fsS --cacert "$certs/ca.crt" "https://10.0.0.${1#node}:8008/readiness"
    wait_for 120 "two standbys stream" streaming 2
    wait_for 120 "both are synchronous" are_synchronous "$1" 2
    writer_continues
}

add_pool_limits() {
    wait_for 60 "doctor names the missing limit" doctor_says node1 'postgres = max_user_connections=5'
    on_each "printf '%s\n' '[users]' 'postgres = max_user_connections=5' >>/etc/garden-agent/pgbouncer.ini
        systemctl reload garden-pgbouncer"
    typed node1 'gardenctl edit-config --force -p superuser_reserved_connections=25'
    wait_for 60 "each member awaits its restart" restarts_are_pending 3
    typed node1 'gardenctl roll --force'
    check "the setting applies" [ "$(ask 'SHOW superuser_reserved_connections')" = 25 ]
    wait_for 60 "doctor no longer warns of the pools" no doctor_says node1 'can lock out'
}

replace_haproxy_cfg() {
    local node
    for node in "${nodes[@]}"; do
        check "$node still has the release's haproxy.cfg" no on "$node" grep member_agents /etc/garden-agent/haproxy.cfg
        typed "$node" "$(block upgrading.md 'Replace the configuration of HAProxy')"
        wait_for 30 "its HAProxy finds the primary through the relay" relay_works "$node"
        wait_for 30 "its follower follows the new file" on "$node" grep '^# follow-members: {"scope":"garden"' /etc/garden-agent/haproxy.cfg
        writer_continues
    done
    all_accept_writes 5000 6432
}

relay_works() {
    local statistics
    statistics=$(on "$1" curl -fsS 'http://127.0.0.1:7000/;csv') &&
        grep -q '^member_agents,' <<<"$statistics" && grep -q '^current_primary,node.*L7OK' <<<"$statistics"
}

restarts_are_pending() { [ "$(on node1 gardenctl list --format tsv | grep -c superuser_reserved_connections)" = "$1" ]; }

story_upgrade() {
    local node backup
    say "three hosts of the last release"
    released_hosts
    start_client
    start_writer
    wait_for 60 "node2 leads" lead node2
    wait_for 60 "both standbys are synchronous" are_synchronous node2 2
    check "it makes and proves a backup" on node2 sh -c 'gardenctl backup now --full && gardenctl backup verify'
    backup=$(newest_backup)
    on node2 gardenctl edit-config --force -p work_mem=77MB >/dev/null

    say "today's packages: a standby, the leader, and the other standby"
    start_application
    for node in "${nodes[@]}"; do replace_package "$node"; done
    stop_application
    check "the leader is the same" is_primary node2
    no_row_is_lost

    say "the guardians"
    replace_guardian node1
    replace_guardian node3
    wait_for 60 "node1 leads" lead node1
    replace_guardian node2
    no_row_is_lost

    say "the changelog's steps"
    add_pool_limits
    replace_haproxy_cfg
    no_row_is_lost
    check "the owner's setting has stayed" [ "$(ask 'SHOW work_mem')" = 77MB ]
    check "a backup is made and proved" on node1 sh -c 'gardenctl backup now && gardenctl backup verify'
    check "the backup of the last release is sound" on node1 sh -c "gardenctl backup list --format tsv | grep -P '^$backup\t.*\tsound'"
    kept_is_right
    wait_for 120 "doctor finds no failure" on node1 gardenctl doctor
    grep WARN "$work/last" || true

    say "a host is replaced with the key from the last release's directory"
    wait_for 60 "both standbys are synchronous" are_synchronous node2 2
    replace_a_host
    no_row_is_lost
    stop_writer
}
