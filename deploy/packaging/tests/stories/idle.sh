# shellcheck shell=bash disable=SC2016,SC2154,SC2317 # the hosts expand quoted variables; test-hosts sets the others, and calls most functions indirectly
# What idle hosts from `join` cost.

# Runs on a host for a minute. CPU time is that of the unit's processes, which for the agent includes PostgreSQL, and
# that of its main process and the processes of the same program. Memory is the PSS of the unit.
idle_minute() {
    local unit pid since units=(garden-{agent,haproxy,etcd,follow,pgbouncer})
    local -A before
    # Through /proc, because the files of a control group differ between its versions.
    pids() { grep -lsE "/$1\.service(/|$)" /proc/[0-9]*/cgroup | cut -d / -f 3; }
    used() {
        local main
        main=/proc/$(systemctl show -P MainPID "$1")/exe
        for pid in $(pids "$1"); do sed 's/.*) //' "/proc/$pid/stat"; done |
            awk -v hz="$(getconf CLK_TCK)" '{ sum += $12 + $13 + $14 + $15 } END { printf "%f ", sum / hz }'
        for pid in $(pids "$1"); do
            [ ! "/proc/$pid/exe" -ef "$main" ] || sed 's/.*) //' "/proc/$pid/stat"
        done | awk -v hz="$(getconf CLK_TCK)" '{ sum += $12 + $13 } END { print sum / hz }'
    }
    for unit in "${units[@]}"; do
        [ -n "$(pids "$unit")" ] || { echo "no process of $unit was found" && return 1; }
    done
    since=$(date '+%F %T')
    for unit in "${units[@]}"; do before[$unit]=$(used "$unit"); done
    sleep 60
    for unit in "${units[@]}"; do
        echo "$unit ${before[$unit]} $(used "$unit")" \
            "$(for pid in $(pids "$unit"); do cat "/proc/$pid/smaps_rollup" 2>/dev/null; done | awk '$1 == "Pss:" { sum += $2 } END { print sum / 1024 }')" \
            "$(journalctl -q -o cat -u "$unit" --since "$since" | wc -l)"
    done | awk '{ printf "%-17s %9.2f %12.2f %6.0f %10d\n", $1, $4 - $2, $5 - $3, $6, $7 }'
}

idle_costs() {
    local node
    # The work that follows a change is not idle cost.
    sleep 60
    on_all "set +e; $(declare -f idle_minute); idle_minute"
    for node in "${nodes[@]}"; do
        printf '    %-21s %9s %12s %6s %10s\n' "$node$(! is_primary "$node" || echo ', the leader')" 'CPU s/min' 'its program' MiB lines/min
        shown "$node"
    done
}

# Prints the costs, and asserts none.
idle_with_and_without_leader() {
    local leader
    wait_for 300 "the first backup is proved" on node1 gardenctl backup list --check
    say "with a leader"
    idle_costs

    say "without a leader: the cluster is paused, and the primary is stopped"
    leader=$(primary)
    on "$leader" gardenctl pause garden --wait
    on "$leader" sh -c 'kill -INT "$(pgrep --oldest --exact postgres)"'
    wait_for 60 "no host leads" no primary
    idle_costs
}

story_idle_times() {
    three_hosts
    idle_with_and_without_leader
}

# The same for the last release. Its usual build for the tests is not optimised, so it would not be a fair comparison.
story_released_idle_times() {
    [ -n "${GARDEN_RELEASED:-}" ] || { say "skipped: GARDEN_RELEASED names no release build" && return; }
    released_hosts
    idle_with_and_without_leader
}
