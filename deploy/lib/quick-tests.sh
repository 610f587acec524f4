# shellcheck shell=bash
# The steps of ./deploy/test without options. They use plain Cargo, because a fresh machine would have to compile
# cargo-nextest first. Sourced by that script.
# shellcheck disable=SC2154 # set by that script

# These keep every core busy on purpose, so they do not run beside the clusters.
quick_drivers=guardian_fencing::postgresql_
# The slowest are first, so that no test runs alone at the end.
quick_clusters=(
    failover::agent_stopped_beyond_the_lease_leaves_no_two_writable_primaries
    failover::node_lost_and_returns_by_rewind
    synchronous::strict_mode_stops_writes_rather_than_acknowledge_alone
    failover::agent_killed_alone_is_not_a_failover
    failover::postmaster_killed_costs_no_acknowledged_row
    switchover::planned_switchover_with_and_without_candidate
    routing::haproxy_view_is_the_leader_for_writes_and_the_healthy_standbys_for_reads
    bootstrap::bootstrap_of_three_ends_with_one_leader_and_two_copies_of_it
)
clusters_at_once=3

# The only unit tests that start a server. They need no namespace.
etcd_unit_tests=lease::compact::

# Prints the tests above as a filter for cargo-nextest.
quick_server_filter() {
    local name filter="(binary(drivers) & test(~$quick_drivers))"
    for name in "${quick_clusters[@]}"; do filter+=" | (binary(clusters) & test(~$name))"; done
    echo "$filter"
}

# count_tests passed|failed LOG...
count_tests() {
    sed -n "s/^test result: .* \([0-9]*\) $1;.*/\1/p" "${@:2}" | awk '{ sum += $1 } END { print sum + 0 }'
}

# quick_offline [OPTION...]: the options go to the test programs.
quick_offline() {
    GARDEN_QUICK=1 cargo test --quiet --locked --workspace --tests --no-fail-fast -- --color never --skip mutations:: "$@" 2>&1 |
        tee -a "$logs/all"
}

# quick_server_test PROGRAM NAME: shows the output only after a failure, because several tests run at once.
quick_server_test() {
    local log=$logs/$2
    # A renamed test must not pass by matching nothing.
    if timeout --foreground 20m cargo test --quiet --locked --workspace --test "$1" -- --color never "$2" >"$log" 2>&1 &&
        [ "$(count_tests passed "$log")" -gt 0 ]; then
        echo "passed  $2"
        touch "$log.passed"
    else
        cat "$log"
        echo "FAILED  $2"
    fi
    # As root, a test runs again as the user postgres, and prints a result of its own.
    grep '^test result: ' "$log" | tail -n 1 >>"$logs/all"
}

quick_servers() {
    local name
    rm -f "$logs"/*.passed
    for name in "${quick_clusters[@]}"; do
        [ "$(jobs -pr | wc -l)" -lt "$clusters_at_once" ] || wait -n
        quick_server_test clusters "$name" &
    done
    wait
    quick_server_test drivers "$quick_drivers"
    for name in "$quick_drivers" "${quick_clusters[@]}"; do [ -e "$logs/$name.passed" ] || return; done
}

# quick_tier OBSTACLE: the obstacle says why no servers can run here, and is empty if they can.
quick_tier() {
    local obstacle=$1 version without=()
    logs=$(mktemp -d)
    trap 'rm -rf "$logs"' EXIT
    if ! program "${GARDEN_ETCD_BIN:-etcd}" >/dev/null; then
        without=(--skip "$etcd_unit_tests")
        notes+=("Skipped the unit tests $etcd_unit_tests*: etcd is not installed.")
    fi
    step "build" quick_build "$obstacle"
    [ "$failed" = 0 ] || finish
    step "tests without servers" quick_offline "${without[@]}"
    if [ -n "$obstacle" ]; then
        step "tests with servers" skip "see below"
        notes+=("Skipped the tests with servers: $obstacle")
    else
        for version in "${versions[@]}"; do
            step "tests with servers, $(server_names "$version")" on_postgres "$version" quick_servers
        done
    fi
    notes+=("$(count_tests passed "$logs/all") tests passed, $(count_tests failed "$logs/all") failed."
        "./deploy/test --full adds lints, the simulator's other seeds and mutations, all drivers, and more clusters.")
}

# quick_build OBSTACLE: Cargo ignores --test beside --tests, so this takes two commands.
quick_build() {
    cargo test --no-run --locked --workspace --tests || return
    [ -n "$1" ] || cargo test --no-run --locked --workspace --test drivers --test clusters
}
