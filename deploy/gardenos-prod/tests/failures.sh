# shellcheck shell=bash
# Checks of deploy/gardenos-prod/test that need no container: what a failed deployment does and reports. Sourced.
# shellcheck disable=SC2154,SC2016 # project, work and stack are set by the test; for the inner shells

failure_checks() {
    unlocks_first
    stops_late_containers
    names_missing_primary
    names_stopped_nodes
    drops_misspelt_extension
    echo "    a failed deployment unlocks the old database first, and errors name their cause"
}

# reports TEXT COMMAND...
reports() {
    local output
    output=$("${@:2}" 2>&1 </dev/null) || true
    [[ $output == *"$1"* ]] || die "'$1' is missing from: $output"
}

# on_mock_host SCRIPT: runs it with the functions of the deployment's steps.
on_mock_host() { bash -euo pipefail -c 'source "$0/host/lib.sh"; source "$0/host/stack.sh"; eval "$1"' "$stack" "$1"; }

# Stopping the new stack can take minutes, during which applications must be able to write.
unlocks_first() {
    local dir=$work/failing-host
    mkdir "$dir"
    cat >"$dir/ssh" <<'END'
#!/bin/bash
case ${*: -1} in
    -s) cat >/dev/null && printf 'PG_MAJOR=15\nBUILD=no\n' ;;
    *'step session') echo yours && cat >/dev/null ;;
    *'step hold') echo held && cat >/dev/null && echo unlocked >>"${0%/*}/events" ;;
    *'step close') echo stopped >>"${0%/*}/events" ;;
    *'step pending') echo cutover ;;
    *'step supabase' | grep*) exit 1 ;;
    *) cat >/dev/null ;;
esac
END
    chmod 755 "$dir/ssh"
    ! PATH=$dir:$PATH XDG_CONFIG_HOME=$dir "$project/deploy/deploy-gardenos-prod-to-hetzner.sh" --backup-dir "$dir" host.invalid \
        >"$dir/log" 2>&1 </dev/null || die "a deployment with a failed step succeeds"
    [ "$(paste -sd ' ' "$dir/events")" = 'unlocked stopped' ] || die "the old database stays locked while the new stack stops"
    reports 'released the locks on the old database after' cat "$dir/log"
}

# The second container appears while the first one stops.
stops_late_containers() {
    RUNNING=$work/running on_mock_host 'staged() { :; }; forget() { :; }; setting() { :; }
        docker() { case $* in ps*) cat "$RUNNING" ;; *first) echo second >"$RUNNING" ;; *) : >"$RUNNING" ;; esac; }
        echo first >"$RUNNING"; close' >/dev/null
    [ ! -s "$work/running" ] || die "a container that was starting survives the stop of the new stack"
}

names_missing_primary() {
    local mocks='until_true() { exit 1; }; of_stack() { echo auth; }; copy_files() { :; }; up() { :; }; WITHOUT_SUPABASE=no'
    reports 'the new cluster accepts no writes' on_mock_host "$mocks; writable() { false; }; step_supabase"
    reports 'scripts/compose logs auth' on_mock_host "$mocks; writable() { true; }; step_supabase"
}

names_stopped_nodes() {
    reports 'no node is running' bash -c 'source "$0/scripts/lib.sh"; docker() { :; }; no_leader' "$stack"
}

drops_misspelt_extension() {
    reports '--leave-out pg_net,pgjwt' on_mock_host 'old_sql() { printf "pg_net\npgjwt\n"; }; LEAVE_OUT=pg_net,pgjtw; about_extensions pgjwt'
}
