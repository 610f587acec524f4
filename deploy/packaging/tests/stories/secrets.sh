# shellcheck shell=bash disable=SC2154,SC2317 # test-hosts sets the variables, and calls most functions indirectly
# Replaces every secret of init, with the commands of the page.
secrets=how-to/replace-secrets.md

present_hosts() {
    local node list=
    for node in "${nodes[@]}"; do list+=,$node=10.0.0.${node#node}; done
    echo "${list#,}"
}

# of_page PAGE HEADING [NUMBER]: a block of the page, for the present hosts.
of_page() { block "$@" | sed "s/$members/$(present_hosts)/"; }

hand_out_rotation() {
    local node
    for node in "${nodes[@]}"; do docker cp "$work/admin/garden/rotation/$node.rotation" "$network-$node:/root"; done
}

# on_own HEADING: all hosts run a block at the same time, each with its own file.
on_own() { on_all "$(block $secrets "$1" | sed "s/node1/\$HOSTNAME/")"; }

# The receipt that one of the hosts has printed.
receipt() { (cd "$work" && sed -n 's/.*gardenctl rotate end garden //p' "${nodes[@]}") | head -n 1; }

# complete_rotation: steps 2 to 5.
complete_rotation() {
    on_own '2. Prepare'
    echo "    all hosts are prepared ($SECONDS s)"
    typed "${nodes[0]}" "yes | $(block $secrets '3. Switch')"
    shown "${nodes[0]}"
    on_own '4. Finish'
    admin "$(block $secrets '5. End' | sed "s/1a2b3c4d/$(receipt)/")"
    echo "    the rotation has ended ($SECONDS s)"
}

# change_every_secret [REPOSITORY]: on the hosts in `nodes`, with the directory $work/admin/garden.
change_every_secret() {
    admin "$(of_page $secrets '1. Make' | sed "s|/mnt/backups/2027|${1:-&}|")"
    hand_out_rotation
    # The test's applications read this file. Those with the host's own ca.crt get both authorities in step 2.
    docker cp "$work/admin/garden/rotation/ca.crt" "$network-${nodes[0]}:/srv"
    on "${nodes[0]}" mv /srv/ca.crt application.crt
    complete_rotation
    directory_is_right
}

directory_is_right() {
    local node file
    for node in "${nodes[@]}"; do
        for file in certs/ca.crt backup.passphrase; do
            on "$node" cat "/etc/garden-agent/$file" | cmp - "$work/admin/garden/${file#certs/}" || die "$node has another $file"
        done
        for file in "$work"/admin/garden/*.password; do
            on "$node" cat /etc/garden-agent/patroni.yml | grep -qFf "$file" || die "$node lacks ${file##*/}"
        done
    done
    check "the directory has the repository in use" grep -F "\"$(on "$node" gardenctl show-config | awk '$1 == "repository:" { print $2 }')\"" "$work/admin/garden/init.json"
    check "no temporary role is left" [ -z "$(sql "$(primary)" "SELECT rolname FROM pg_roles WHERE rolname LIKE 'garden_rotation%'")" ]
}

# An application that logs in for each row, through each proxy in turn.
start_logins() {
    # PgBouncer then needs a new login of its own for each login of a client, as it does after an idle time.
    on_all "sed -i '/^\[pgbouncer\]/a server_lifetime = 0' /etc/garden-agent/pgbouncer.ini; systemctl reload garden-pgbouncer"
    on node1 cp "$certs/ca.crt" application.crt
    on node1 bash -c "until [ -e /run/enough-logins ]; do for at in 10.0.0.{1,2,3}' port='{6432,5000}; do
        psql -X \"host=\$at $verified sslrootcert=application.crt\" -c 'INSERT INTO orders VALUES (-1)' || date +\"%T.%N \$at\"; sleep 0.1; done; done" \
        >"$work/logins" 2>&1 &
    logins=$!
    wait_for 30 "an application logs in all the time" grep -q INSERT "$work/logins"
}

stop_logins() {
    on node1 touch /run/enough-logins
    wait "$logins"
    check "none of its $(wc -l <"$work/logins") logins has failed" no grep -v '^INSERT 0 1$' "$work/logins"
}

as_superuser() { on node2 psql -Xq "host=10.0.0.2 port=5000 $verified user=postgres password=$(cat "$1")" -c 'SELECT 1'; }

former_secrets_are_refused() {
    local node
    check "the new password works" as_superuser "$work/admin/garden/postgres.password"
    refuses 'password authentication failed' as_superuser "$work/before/postgres.password"
    for node in "${nodes[@]}"; do
        check "the etcd of $node refuses a former certificate" no etcdctl_on "$node" --cert former/client.crt --key former/client.key member list
    done
    check "the former passphrase is kept" cmp "$work/before/backup.passphrase" "$work"/admin/garden/former/*/backup.passphrase
}

# Each of these changes nothing. The rotation that they need is cancelled.
steps_out_of_order() {
    refuses 'no host has prepared' on node1 gardenctl rotate switch --force
    admin 'gardenctl rotate begin garden node1=10.0.0.1,node2=10.0.0.2 --passwords --authority'
    docker cp "$work/admin/garden/rotation/node1.rotation" "$network-node1:/root"
    refuses 'would lock out node3' on node1 gardenctl rotate prepare node1.rotation
    admin "gardenctl rotate begin garden $members --passwords --authority"
    hand_out_rotation
    move node3 node1 node3.rotation
    refuses 'the file is for node3' on node1 gardenctl rotate prepare node3.rotation
    on node3 systemctl stop garden-etcd
    refuses 'would lose its quorum' on node1 gardenctl rotate prepare node1.rotation
    on node3 systemctl start garden-etcd
    check "node1 is unchanged" on node1 diff -r former "$certs"
    typed node1 'gardenctl rotate prepare node1.rotation'
    refuses 'node2, node3 has not prepared' on node2 gardenctl rotate switch --force
    refuses 'has not switched' on node1 gardenctl rotate finish
    refuses 'not the receipt' admin "$(block $secrets '5. End')"
    refuses 'being replaced' admin "gardenctl make-certs --renew garden $members"
    refuses 'being replaced' on node2 gardenctl add node4=10.0.0.4 --ca-key "$certs/server.key"
    on_own 'To cancel'
    admin "gardenctl rotate end garden $(receipt)"
    refuses 'rotation that is over' on node1 gardenctl rotate prepare node1.rotation
    admin "gardenctl rotate begin garden $members --passwords"
    hand_out_rotation
    # shellcheck disable=SC2016 # for that shell
    on_all 'gardenctl rotate finish --cancel $HOSTNAME.rotation'
    admin "gardenctl rotate end garden $(receipt)"
    directory_is_right
}

edited_password_is_not_copied() {
    local file=/etc/garden-agent/patroni.yml
    on node3 sed -i.before "s/$(cat "$work/admin/garden/postgres.password")/not-yet/" $file
    wait_for 30 "PgBouncer does not get a password that PostgreSQL refuses" on node3 journalctl -u garden-follow --grep 'has not accepted'
    check "its file lacks that password" no on node3 grep not-yet /etc/garden-agent/pgbouncer.users
    on node3 mv $file.before $file
}

# The directory is lost. Each command is killed, so all of them run on hosts.
killed_without_directory() {
    rm -r "$work/admin/garden"
    typed node1 "kill-at-each rename $(block $secrets 'If the directory')
        kill-at-each rename $(of_page $secrets '1. Make' | sed s/2027/2028/)
        cp garden/rotation/*.rotation garden/rotation/ca.crt .; mv ca.crt application.crt"
    move node1 node2 node2.rotation
    move node1 node3 node3.rotation
    # shellcheck disable=SC2016 # for that shell
    local killed='at=line; [ $HOSTNAME != node1 ] || at=rename; kill-at-each $at gardenctl rotate'
    on_all "$killed prepare \$HOSTNAME.rotation"
    tail -qn 1 "$work"/node[123]
    typed node2 'kill-at-each line gardenctl rotate switch --force'
    tail -n 1 "$work/node2"
    refuses 'too late to cancel' on node1 gardenctl rotate finish --cancel
    on_all "$killed finish"
    tail -qn 1 "$work"/node[123]
    typed node1 "kill-at-each rename gardenctl rotate end garden $(receipt)"
    on node1 tar -c --remove-files garden | tar -C "$work/admin" -x
    directory_is_right
}

story_secrets() {
    local node before
    three_hosts
    rm -rf "$work/before"
    cp -r "$work/admin/garden" "$work/before"
    on_all "cp -r $certs former"
    before=$(for node in "${nodes[@]}"; do postmaster "$node"; done)
    start_logins
    say "steps out of order"
    steps_out_of_order
    edited_password_is_not_copied
    say "every secret is replaced"
    change_every_secret /mnt/backups/2027
    former_secrets_are_refused
    say "the directory is lost, and each command is killed"
    killed_without_directory
    stop_logins
    check "PostgreSQL was not restarted" [ "$(for node in "${nodes[@]}"; do postmaster "$node"; done)" = "$before" ]
    check "a switchover succeeds" on node1 gardenctl switchover --force
    wait_for 60 "both standbys are synchronous" are_synchronous node2 2
    wait_for 90 "doctor has no finding" no_findings node3
    check "the new ca.key signs for a new host" with_key node2 'gardenctl add node4=10.0.0.4 --ca-key -'
}

# All certificates expire, and the services lose the connections that they have opened before.
expire() {
    local node name
    for node in "${nodes[@]}"; do
        for name in etcd server client; do
            on "$node" openssl x509 -x509toreq -in "$certs/$name.crt" -signkey "$certs/$name.key" -copy_extensions copy |
                openssl x509 -req -copy_extensions copy -CA "$work/admin/garden/ca.crt" -CAkey "$work/admin/garden/ca.key" -days -1 >"$work/signed"
            docker exec -i "$network-$node" sh -c "cat >$certs/$name.crt" <"$work/signed"
        done
    done
    on_all 'systemctl restart --no-block garden-etcd; systemctl reload garden-agent garden-pgbouncer'
    wait_for 60 "an application cannot log in" no on node2 psql -Xq "host=10.0.0.2 port=5000 $verified" -c 'SELECT 1'
    refuses 'has expired' on node1 gardenctl pause
}

has_recovered() {
    wait_for 120 "both standbys are synchronous" are_synchronous node2 2
    all_accept_writes 5000 6432
}

story_secrets_expired() {
    local node
    three_hosts
    say "the certificates expire, and are renewed"
    expire
    admin "$(of_page how-to/enable-tls.md Renew)"
    for node in "${nodes[@]}"; do
        tar -C "$work/admin" -c "garden/$node" | docker exec -i "$network-$node" tar -C /root -x
        typed "$node" "$(block how-to/enable-tls.md Renew 2 | sed "s/^gardenctl/kill-at-each rename &/")"
    done
    has_recovered

    say "they expire again, and the directory is lost"
    expire
    rm -r "$work/admin/garden"
    typed node1 "rm -r garden; $(block $secrets 'If the directory')"
    on node1 tar -c --remove-files garden | tar -C "$work/admin" -x
    refuses 'has no ca.key' admin "$(of_page how-to/enable-tls.md Renew)"
    admin "gardenctl rotate begin garden $members --authority"
    hand_out_rotation
    refuses 'has expired' on node1 gardenctl rotate prepare node1.rotation
    on_own 'If the certificates have expired'
    has_recovered
    complete_rotation
    directory_is_right
    wait_for 90 "doctor has no finding" no_findings node3

    say "a host is lost between two steps"
    wait_for 60 "node2 leads" lead node2
    admin "gardenctl rotate begin garden $members --authority --passwords"
    hand_out_rotation
    on_own '2. Prepare'
    lose node3
    wait_for 120 "it is retired" on node2 gardenctl retire node3
    typed node2 'gardenctl rotate switch --force'
    refuses 'would lose its quorum' on node2 gardenctl rotate finish
    on_each 'gardenctl rotate finish --accept-etcd-outage'
    admin "gardenctl rotate end garden $(receipt)"
    directory_is_right
    check "node2 still leads" is_primary node2
    all_accept_writes 5000 6432
}
