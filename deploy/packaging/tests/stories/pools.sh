# shellcheck shell=bash disable=SC2034,SC2154,SC2317 # test-hosts sets the variables, and calls most functions indirectly
# The limits of the installed pools, and the pooled port of an application host.

through_own_haproxy() { on node4 psql -XAtq "host=127.0.0.1 port=6432 $verified" -c "$1"; }
pooled_servers() { on node4 curl -s 'http://127.0.0.1:7000/;csv' | awk -F , '$1 == "member_poolers" && $2 !~ /END$/ && $18 == "UP"'; }
poolers_are_up() { [ "$(pooled_servers | wc -l)" = "$1" ]; }
sleepers_are() { [ "$(sql "$(primary)" "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND usename = '$1'")" -ge "$2" ]; }

is_cancelled() {
    { on node4 timeout -s INT 5 psql -X "host=127.0.0.1 port=6432 $verified" -c 'SELECT pg_sleep(20)' 2>&1 || true; } | grep 'canceling statement'
}

# occupy USER PASSWORD CLIENTS: so many sleeping clients for each of six databases, on each host. So many logins at once can
# time out, so each is repeated.
occupy() {
    local node
    for node in node1 node2 node3; do
        on "$node" bash -c "for d in {1..6}; do for _ in {1..$3}; do
            until psql -X 'host=127.0.0.1 port=6432 $verified connect_timeout=0 user=$1 password=$2 dbname=d'\$d -c 'SELECT pg_sleep(300)'; do
                sleep 10
            done &>/dev/null &
        done; done"
    done
}

application_host() {
    local node
    say "an application host"
    fresh_hosts node4
    nodes=(node1 node2 node3) clients+=(node4)
    typed node4 "apt-get install ./garden-agent_1.deb; systemctl disable --now pgbouncer haproxy; mkdir -p $certs"
    docker cp "$work/admin/garden/ca.crt" "$network-node4:$certs"
    on node4 chmod 644 "$certs/ca.crt"
    # The follower adds the other two.
    typed node4 "$(block how-to/connect-applications.md HAProxy | sed 's/,node2=.*//')"
    wait_for 60 "its HAProxy has three PgBouncers" poolers_are_up 3
    wait_for 30 "it writes through port 6432" through_own_haproxy 'INSERT INTO orders VALUES (0)'
    check "a query can be cancelled" is_cancelled
    on node1 systemctl stop garden-pgbouncer
    check "it writes at once without the PgBouncer of node1" through_own_haproxy 'INSERT INTO orders VALUES (0)'
    on node1 systemctl start garden-pgbouncer
    wait_for 30 "that one is back" poolers_are_up 3
    node=$(pooled_servers | awk -F , 'NR == 1 { print $8 }')
    check "a query can still be cancelled" is_cancelled
    check "new connections stay with the second one" [ "$(pooled_servers | awk -F , 'NR == 1 { print $8 }')" = "$node" ]
    check "the checks leave nothing in PgBouncer's log" no on node3 sh -c 'journalctl -u garden-pgbouncer | grep -F 10.0.0.4'
}

story_pools() {
    local n
    say "three hosts"
    three_hosts
    application_host

    say "a host and a cluster without the limits"
    check "doctor does not warn of the installed ones" no doctor_says node1 'can lock out'
    on node2 sed -i.new '/^\[users\]/d; /^postgres = /d' /etc/garden-agent/pgbouncer.ini
    wait_for 30 "doctor names the missing lines" doctor_says node1 'postgres = max_user_connections=5'
    on node2 sed -i 's/^\[pgbouncer\]/[users]\npostgres = max_user_connections=9\n&/' /etc/garden-agent/pgbouncer.ini
    wait_for 30 "doctor asks for a larger reserve" doctor_says node1 'superuser_reserved_connections=32'
    on node2 sh -c 'cat /etc/garden-agent/pgbouncer.ini.new >/etc/garden-agent/pgbouncer.ini; systemctl reload garden-pgbouncer'

    say "more busy pools than connections"
    for n in {1..6}; do sql "$(primary)" "CREATE DATABASE d$n"; done
    occupy shop "$password" 11
    wait_for 120 "the applications have all connections that they can get" sleepers_are shop 150
    occupy postgres "$(cat "$work/admin/garden/postgres.password")" 2
    wait_for 60 "so has the superuser" sleepers_are postgres 15
    check "it has no more" no sleepers_are postgres 16
    check "the agents can log in" no doctor_says node1 'too many clients'
    check "the administrator can log in" sql "$(primary)" 'SELECT 1'
}
