# shellcheck shell=bash disable=SC2016,SC2154,SC2317 # the hosts expand quoted variables; test-hosts sets the others, and calls most functions indirectly
# Patch day, with the commands of the page.
patch_page=how-to/reboot.md

# Replaces files as dpkg does, so that each of the five services uses an outdated one.
outdate='for file in /usr/bin/etcd /usr/lib/*/libssl.so.3 /usr/lib/*/libgcc_s.so.1; do
    cp -p $file $file.dpkg-new; mv $file.dpkg-new $file; done'

# The main process of each service.
services() { on "$1" systemctl show --value --property=MainPID garden-{etcd,agent,haproxy,pgbouncer,follow} | grep .; }
none_of() { no grep -xFf <(echo "$1") <(services "$2"); }
etcd_lacks() { local value && value=$(etcdctl_on "$1" get "/service/garden/$2") && [ -z "$value" ]; }
no_turn() { etcd_lacks "$1" patch; }
timeline() { echo $((16#$(sql "$(primary)" 'SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)'))); }

# stamped COMMAND: a script that puts the time and the host before each line of the command.
stamped() { echo "set -o pipefail; $1 2>&1 | while read -r line; do echo \"\$(date +%s.%3N) \$HOSTNAME \$line\"; done"; }

# The real needrestart restarts a service that is not ours, and no other.
needrestart_leaves_alone() {
    local ours other
    ours=$(services "$1") other=$(on "$1" systemctl show --value --property=MainPID bystander)
    typed "$1" 'needrestart -r a'
    check "needrestart restarts another outdated service" [ "$(on "$1" systemctl show --value --property=MainPID bystander)" != "$other" ]
    check "it sees that ours are outdated" grep garden-agent.service "$work/$1"
    check "it leaves them alone" [ "$(services "$1")" = "$ours" ]
    on "$1" systemctl stop bystander
}

# patch_day: outdates all services of the hosts in `nodes`, which then start the command in the same second.
patch_day() {
    local node first=${nodes[0]} timeline
    local -A before
    for node in "${nodes[@]}"; do before[$node]=$(services "$node"); done
    timeline=$(timeline)
    on "$first" systemd-run --quiet --unit bystander --service-type=exec -E LD_PRELOAD=libssl.so.3 sleep infinity
    wait_for 10 "a bystander uses the library" on "$first" sh -c 'grep libssl "/proc/$(systemctl show -P MainPID bystander)/maps"'
    on_all "$outdate"
    needrestart_leaves_alone "$first"
    wait_for 90 "doctor reports the outdated services" doctor_says "$first" \
        "${nodes[-1]}: .*libssl.so.3.*garden-etcd, garden-agent, garden-haproxy, garden-pgbouncer, garden-follow"
    on_all "$(stamped "$(block $patch_page '2. Restart')")"
    (cd "$work" && sort -n "${nodes[@]}") >"$work/patch-day"
    shown patch-day
    check "the hosts have taken turns" [ "$(awk '$4 == "restarting" { print $2 }' "$work/patch-day" | uniq | wc -l)" = "${#nodes[@]}" ]
    for node in "${nodes[@]}"; do check "all services of $node are new" none_of "${before[$node]}" "$node"; done
    check "there was one change of leader" [ "$(timeline)" = $((timeline + 1)) ]
    check "doctor reports no outdated process and no turn" no doctor_says "$first" 'WARN.*gardenctl patch'
}

# An application on a host of its own. It stays with one PgBouncer until it gets an error, and records each acknowledged row.
start_pooled_writer() {
    sql "$(primary)" 'CREATE TABLE pooled (n bigint); GRANT INSERT, SELECT ON pooled TO shop'
    rebooted=node9 start_hosts node9
    unset 'nodes[-1]'
    clients+=(node9)
    docker cp "$work/admin/garden/ca.crt" "$network-node9:/srv"
    on node9 systemctl stop postgresql etcd haproxy pgbouncer && docker exec --detach "$network-node9" bash -c 'while sleep 0.1; do
        while echo "INSERT INTO pooled VALUES (${EPOCHREALTIME/./}) RETURNING n;"; do sleep 0.2; done |
            psql -XAtq -v ON_ERROR_STOP=1 "$0" >>/run/acknowledged 2>>/run/errors; done' \
        "host=10.0.0.1,10.0.0.2,10.0.0.3 port=6432 $verified sslrootcert=/srv/ca.crt dbname=postgres connect_timeout=2"
    pooled_writes_work
}

pooled_rows() { on node9 cat /run/acknowledged 2>/dev/null | wc -l; }
pooled_more_than() { [ "$(pooled_rows)" -gt "$1" ]; }
pooled_writes_work() { wait_for 60 "the application writes through PgBouncer" pooled_more_than "$(pooled_rows || true)"; }

no_pooled_row_is_lost() {
    pooled_writes_work
    on node9 cat /run/acknowledged >"$work/acknowledged"
    sql "$(primary)" 'TABLE pooled' >"$work/rows"
    check "none of its $(wc -l <"$work/acknowledged") acknowledged rows is lost" no grep -vxFf "$work/rows" "$work/acknowledged"
    awk 'NR > 1 && $1 - last > gap { gap = $1 - last } { last = $1 } END { printf "    the longest pause so far was %.1f s\n", gap / 1e6 }' "$work/acknowledged"
    on node9 grep -iE 'error|fatal' /run/errors | cut -c 1-150 | sort | uniq -c | sed 's/^/    /' || true
}

# Prints the hosts that are off, and fails if there is none.
hosts_off() { docker inspect --format '{{if not .State.Running}}{{.Config.Hostname}}{{end}}' "${nodes[@]/#/$network-}" | grep .; }

# stays_away NODE: the host that is off keeps the turn, also after its key as a member has expired.
stays_away() {
    local other
    other=$(primary)
    wait_for 90 "its key as a member has expired" etcd_lacks "$other" "members/$1"
    check "doctor names it" doctor_says "$other" "$1 has been patching"
    refuses 'is running on this host' on "$other" gardenctl patch
    refuses 'does not have the turn' on "$other" gardenctl patch --release "$other"
    check "no other host has begun" [ "$(cd "$work" && grep -l 'it is the turn' "${nodes[@]}")" = "$1" ]
    check "its turn can be ended" on "$other" bash -euc "$(block $patch_page 'does not come back' | sed "s/node3/$1/")"
    wait_for 30 "the others then wait for its return" grep "Waiting: $1 is missing" "$work/$other"
    check "and take no turn" no_turn "$other"
}

all_reboot() {
    local node off timeline jobs=() returned=()
    timeline=$(timeline)
    for node in "${nodes[@]}"; do
        # The shutdown may end the command before it returns.
        { on "$node" bash -euc "$(block $patch_page Reboot)" >"$work/$node" 2>&1 || true; } &
        jobs+=($!)
    done
    while [ "${#returned[@]}" -lt "${#nodes[@]}" ]; do
        wait_for 180 "a host shuts down" hosts_off
        pooled_writes_work
        off=$(hosts_off)
        [ "${#returned[@]}" -gt 0 ] || stays_away "$off"
        check "only $off is off" [ "$(hosts_off | wc -l)" = 1 ]
        docker start "$network-$off" >/dev/null
        returned+=("$off")
        wait_for 90 "its PostgreSQL had shut down cleanly" on "$off" sh -c \
            'journalctl -u garden-agent --since "$(systemctl show -P UserspaceTimestamp)" --grep "database system was shut down"'
    done
    wait "${jobs[@]}"
    (cd "$work" && grep . "${nodes[@]}") | sed 's/^/        /'
    wait_for 90 "the last host ends its turn by itself" no_turn node1
    check "each host has rebooted once" [ "$(printf '%s\n' "${returned[@]}" | sort | xargs)" = "${nodes[*]}" ]
    check "there was one change of leader" [ "$(timeline)" = $((timeline + 1)) ]
}

killed_on_the_leader() {
    local leader before
    leader=$(primary) before=$(services "$leader")
    typed "$leader" "$outdate; kill-at-each line $(block $patch_page '2. Restart')"
    shown "$leader"
    on "$leader" cat /run/killed-at | cut -c 1-120 | sed 's/^/        /'
    check "all its services are new" none_of "$before" "$leader"
    check "it has handed over" no is_primary "$leader"
    check "its turn has ended" no_turn "$leader"
}

patch_is_refused() {
    on node1 systemctl disable --quiet garden-pgbouncer
    on node2 systemctl stop garden-etcd
    refuses "etcd's member node2" on node1 gardenctl patch --reboot --timeout 10s
    on node2 systemctl start garden-etcd
    refuses 'garden-pgbouncer.service would not start' on node1 gardenctl patch --reboot
    on node1 systemctl enable --quiet garden-pgbouncer
    check "a refusal leaves no turn" no_turn node1
}

story_patch() {
    three_hosts
    start_pooled_writer
    say "three hosts start patch day in the same second"
    patch_day
    no_pooled_row_is_lost
    typed node1 "$(block $patch_page 'Every week'); systemctl start garden-patch; systemctl disable --now garden-patch.timer"
    wait_for 10 "the timer's service finds nothing to do" on node1 journalctl -u garden-patch --grep 'no service of node1 is outdated'
    say "all reboot, and the first stays away"
    all_reboot
    no_pooled_row_is_lost
    say "the command is killed at each step"
    killed_on_the_leader
    no_pooled_row_is_lost
    check "the owner got no message about it" no told '^(FAIL|WARN) '
}
