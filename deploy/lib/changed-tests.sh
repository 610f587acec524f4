# shellcheck shell=bash
# ./deploy/test --changed: the part of --full that is nearest to the changed files. Sourced by that script.
#
# The worst case: the table lacks a test that a change breaks, and only CI finds that, which runs all of --full.
# shellcheck disable=SC2154 # set by that script

# Each row has patterns of paths, and what they select. The first matching row counts, and a path without one selects
# all of --full. In a pattern, * also matches a slash. The test program tidy always runs, and checks this table.
#
#   package:NAME       the unit tests of this package and of those that depend on it; formatting and clippy
#   PROGRAM[:MODULE]   those tests of this test program, or of its module, that --full runs
#   programs:DIR       all test programs of the package in this directory
#   own:PROGRAM        the module that contains the changed file; formatting and clippy
#   lint:NAME          scripts, alerts or book
#   long:PART          only advises that long part
changed_table=(
    # The rules.
    'proto/src/core/* | package:garden-proto behaviour simulated offline:docs clusters:switchover long:schedules long:guarantees long:clusters'
    'proto/src/lease/* | package:garden-proto behaviour simulated drivers:real_etcd::keeper clusters:etcd_outage long:models long:schedules long:guarantees'
    'proto/src/fence/* | package:garden-proto simulated offline:fuzz drivers:guardian_fencing drivers:guardian_orders long:guarantees'
    'proto/src/dcs/* | package:garden-proto behaviour simulated offline drivers:real_etcd::store long:upgrades long:patroni'
    'proto/src/procedure/* | package:garden-proto procedures clusters:procedures long:procedures'
    'proto/src/* | package:garden-proto behaviour procedures simulated offline clusters:bootstrap long:schedules long:clusters'
    'proto/backup/* | package:garden-backup programs:proto/backup offline drivers:ctl_runs::backup clusters:backups::service clusters:backups::reports long:backup-model long:backups'
    'proto/report/src/notify/* agent/src/checkup/* | package:garden-report package:garden-agent clusters:notifications long:clusters long:monitoring'
    'proto/report/* | package:garden-report offline simulated:advice drivers:ctl_runs::commands clusters:doctor long:monitoring long:openapi long:pages'

    # gardenctl.
    'agent/ctl/src/backup/* agent/ctl/src/copy/* | package:garden-ctl offline:docs drivers:ctl_runs::backup clusters:backups::copies clusters:backups::reports long:backups'
    'agent/ctl/src/doctor/* | package:garden-ctl offline:docs drivers:ctl_runs::commands clusters:doctor long:clusters'
    'agent/ctl/src/procedure/* | package:garden-ctl offline:docs drivers:ctl_runs::exit_status clusters:procedures long:procedures'
    'agent/ctl/src/proxy/* agent/ctl/src/setup/* | package:garden-ctl offline:docs drivers:haproxy long:clusters long:packages long:package-pages'
    'agent/ctl/src/sites/* | package:garden-ctl offline:docs clusters:sites long:sites'
    'agent/ctl/src/* agent/src/bin/gardenctl.rs | package:garden-ctl offline:docs offline:program drivers:ctl_runs clusters:switchover clusters:upgrade::interfaces long:clusters long:patroni long:pages'

    # The agent's libraries.
    'agent/config/src/* | package:garden-config offline drivers:bad_input drivers:validate drivers:generate_config clusters:bootstrap long:patroni'
    'agent/client/src/etcd/* | package:garden-client drivers:real_etcd clusters:etcd_outage long:drivers'
    'agent/client/src/pooler/* agent/src/pooler/* | package:garden-client clusters:poolers long:clusters'
    'agent/client/src/* | package:garden-client offline:rest_api drivers:tls_certificates drivers:tls_postgres drivers:real_postgres::sessions drivers:ctl_runs::strangers long:drivers'
    'agent/guardian/src/* agent/src/guardian/* agent/src/watchdog/* | package:garden-guardian drivers:guardian_fencing drivers:guardian_log drivers:guardian_orders drivers:guardian_supervise clusters:disks::shutdowns long:guarantees'

    # The driver of PostgreSQL. All of real_postgres would take too long.
    'agent/src/postgres/jobs/bootstrap/* | package:garden-agent drivers:real_postgres::jobs drivers:real_postgres::scripts clusters:bootstrap long:drivers long:clusters'
    'agent/src/postgres/jobs/lost/* agent/src/postgres/jobs/rewind* | package:garden-agent drivers:real_postgres::jobs drivers:real_postgres::lost drivers:real_postgres::same_number long:drivers long:guarantees'
    'agent/src/postgres/jobs/clone.rs agent/src/postgres/jobs/replace.rs agent/src/postgres/jobs/source_check.rs agent/src/postgres/jobs/trial_* agent/src/postgres/jobs/wipe/* agent/src/postgres/jobs/write_behind.rs | package:garden-agent drivers:real_postgres::source_check drivers:real_postgres::jobs drivers:real_postgres::own_files drivers:real_postgres::progress drivers:real_postgres::reinit long:drivers long:clusters'
    'agent/src/postgres/jobs/start* agent/src/postgres/jobs/would_start/* | package:garden-agent drivers:real_postgres::jobs drivers:real_postgres::starts drivers:real_postgres::causes long:drivers long:clusters'
    'agent/src/postgres/jobs/stop.rs | package:garden-agent drivers:real_postgres::jobs drivers:real_postgres::stops drivers:real_postgres::requests long:drivers long:procedures'
    'agent/src/postgres/jobs/* | package:garden-agent drivers:real_postgres::jobs drivers:real_postgres::promotion drivers:real_postgres::timelines clusters:switchover long:drivers long:clusters'
    'agent/src/postgres/conf/* | package:garden-agent offline:fuzz drivers:real_postgres::reloads drivers:real_postgres::words drivers:real_postgres::habits long:drivers long:patroni'
    'agent/src/postgres/connect/* | package:garden-agent drivers:real_postgres::sessions drivers:real_postgres::closed drivers:tls_postgres clusters:search_path long:drivers'
    'agent/src/postgres/fetch_wal/* | package:garden-agent drivers:real_postgres::archive drivers:real_postgres::timelines clusters:backups::stalled_archive long:backups'
    'agent/src/postgres/observe/* agent/src/postgres/slots/* | package:garden-agent drivers:postgres_facts drivers:real_postgres::position drivers:real_postgres::archive clusters:slots long:drivers long:clusters'
    'agent/src/postgres/pgdata/* | package:garden-agent offline:fuzz offline:stored drivers:real_postgres::owner drivers:real_postgres::position drivers:real_postgres::wal_bound long:drivers long:upgrades'
    'agent/src/postgres/* | package:garden-agent drivers:postgres_facts drivers:real_postgres::jobs drivers:real_postgres::rows clusters:switchover long:drivers long:clusters'

    # The rest of the agent.
    'agent/src/backup/archive/* | package:garden-agent drivers:real_postgres::archive clusters:archive::commands long:backups'
    'agent/src/backup/copy/* agent/src/backup/recovery/* | package:garden-agent clusters:backups::copies clusters:backups::recovery clusters:backups::service clusters:procedures long:backups long:procedures'
    'agent/src/backup/* | package:garden-agent offline:stored clusters:backups::repository clusters:backups::service clusters:backups::reports long:backups'
    'agent/src/procedure/* | package:garden-agent offline:stored clusters:procedures long:procedures'
    'agent/src/damage/* | package:garden-agent clusters:doctor long:clusters'
    'agent/src/lease/* | package:garden-agent drivers:real_etcd clusters:etcd_outage long:guarantees'
    'agent/src/rest/* agent/templates/* | package:garden-agent offline drivers:haproxy clusters:routing long:openapi long:patroni long:pages'
    'agent/src/preflight/* | package:garden-agent clusters:doctor clusters:verdicts::starts clusters:verdicts::settings long:clusters long:monitoring'
    'agent/src/cli/* | package:garden-agent offline drivers:bad_input drivers:validate clusters:upgrade::interfaces long:pages'
    'agent/src/log/* agent/src/journal/* agent/src/events/* | package:garden-agent offline drivers:guardian_log clusters:log_phrases long:clusters'
    'agent/src/* | package:garden-agent offline clusters:failover long:clusters long:guarantees'

    # The tests themselves.
    'proto/tests/corpus/* agent/tests/corpus/* | package:garden-report offline:fuzz'
    'proto/tests/behaviour/* | own:behaviour'
    'proto/tests/procedures.rs | package:garden-sim procedures'
    'proto/sim/tests/simulated/* | own:simulated'
    'proto/sim/src/model/* proto/sim/tests/models/* | package:garden-sim long:models'
    'proto/sim/tests/worlds/* | own:worlds'
    'proto/sim/src/* | package:garden-sim simulated worlds long:schedules'
    'agent/tests/offline/* | own:offline'
    'agent/tests/validate/* | drivers:validate long:patroni'
    'agent/tests/drivers/* | own:drivers'
    'chaos-tests/tests/tidy/* | own:tidy'
    'chaos-tests/tests/clusters/* | own:clusters'
    'chaos-tests/src/* | package:chaos-tests clusters:bootstrap clusters:switchover long:clusters long:random-faults'

    # Pages and scripts. The programs contain some of these files.
    'docs/explanation/guarantees.md docs/how-to/choose-commits.md | package:chaos-tests offline:docs lint:book long:pages'
    'docs/* README.md CHANGELOG.md SECURITY.md | offline:docs offline:schema lint:book long:pages'
    'deploy/haproxy/* | package:garden-ctl drivers:haproxy clusters:routing lint:book long:monitoring'
    'deploy/monitoring/* | package:garden-ctl offline:docs lint:alerts lint:book long:monitoring'
    'deploy/systemd/* deploy/packaging/* | package:garden-ctl offline drivers:haproxy lint:scripts lint:book long:packages long:package-pages long:stack-hosts'
    'deploy/gardenos-prod/* deploy/*gardenos*.sh deploy/docker/* deploy/Dockerfile | offline:docs drivers:haproxy lint:scripts lint:alerts lint:book long:containers long:manifests'
    'deploy/kubernetes/* | offline:docs lint:scripts lint:book long:manifests long:kubernetes'
    'deploy/ansible/* | offline:docs lint:scripts lint:book long:packages'
    '.github/* | long:workflows'
)

# changed_base [REVISION]: prints the commit with which the working tree is compared.
changed_base() {
    local name names=('@{upstream}' origin/HEAD main)
    [ -z "${1:-}" ] || names=("$1")
    for name in "${names[@]}"; do
        git merge-base HEAD "$name" 2>/dev/null && return
    done
    die "this git clone has no common commit with ${names[*]}; name a revision: ./deploy/test --changed REVISION"
}

# changed_paths COMMIT: a moved file counts at both places. A path that git must quote is unknown to the table.
changed_paths() { git diff --name-only --no-renames "$1" -- && git ls-files --others --exclude-standard; }

# own_module PROGRAM PATH: prints what a change in the sources of a test program selects.
own_module() {
    local dir=${2%%/tests/"$1"/*}/tests/$1 module top
    module=${2#"$dir"/} module=${module%.rs} module=${module%/mod} top=${module%%/*}
    echo "clippy:$1"
    # A file without tests serves those around it.
    while ! grep -rqsE '#\[(tokio::)?test' "$dir/$module.rs" "$dir/$module"; do
        [[ $module = */* ]] || { module=main && break; }
        module=${module%/*}
    done
    if [ "$module" = main ]; then echo "$1"; else echo "$1:${module//\//::}"; fi
    case $1:$top in
        clusters:guarantees | clusters:procedures | clusters:backups | clusters:sites | clusters:monitoring | *:patroni | clusters:pages)
            echo "long:$top"
            ;;
        clusters:emergencies) echo long:pages ;;
        clusters:upgrade) echo long:upgrades ;;
        clusters:*) echo long:clusters ;;
    esac
}

# test_programs DIR: prints their names, as Cargo finds them.
test_programs() {
    local file
    for file in "$1"/tests/*.rs "$1"/tests/*/main.rs; do
        [ ! -e "$file" ] || basename "${file%/main.rs}" .rs
    done
}

# selected_by PATH: prints the words of its row.
selected_by() {
    local row pattern patterns word words
    for row in "${changed_table[@]}"; do
        read -ra patterns <<<"${row% | *}"
        read -ra words <<<"${row#* | }"
        for pattern in "${patterns[@]}"; do
            # shellcheck disable=SC2053 # it is a pattern
            [[ $1 = $pattern ]] || continue
            # These choose the features and the dependencies of all packages.
            [[ $1 != */Cargo.toml ]] || break 2
            for word in "${words[@]}"; do
                case $word in
                    own:*) own_module "${word#own:}" "$1" ;;
                    programs:*) test_programs "${word#programs:}" ;;
                    *) echo "$word" ;;
                esac
            done
            return
        done
    done
    echo "everything:$1"
}

# select_changed: reads paths, and prints each word that they select once.
select_changed() {
    local path
    while read -r path; do [ -z "$path" ] || selected_by "$path"; done | LC_ALL=C sort -u
}

# chosen KIND: prints the names that the words of this kind in `selection` have.
chosen() { sed -n "s/^$1://p" <<<"$selection"; }

# Prints the words in `selection` that name a test program.
chosen_tests() { grep -vE '^((package|lint|clippy|long|everything):|$)' <<<"$selection" || true; }

# tell TITLE LINES
tell() { [ -z "$2" ] || printf '%-16s%s\n' "$1:" "${2//$'\n'/ }"; }

# choose_changed [REVISION]: sets `selection`, and prints it.
choose_changed() {
    local base paths
    base=$(changed_base "$@") && paths=$(changed_paths "$base") || exit
    selection=$(select_changed <<<"$paths")
    say "changed files since $(git log -1 --format='%h (%s)' "$base"): $(grep -c . <<<"$paths")"
    if [ -n "$(chosen everything)" ]; then
        tell "all of --full" "because of $(chosen everything | head -n 5)"
    else
        tell "unit tests of" "$(chosen package)"
        tell "tests" "$(echo tidy && chosen_tests)"
        tell "lints" "$(! grep -qE '^(package|clippy):' <<<"$selection" || echo formatting clippy; chosen lint)"
    fi
    tell "advised" "$(chosen long | xargs -r echo ./deploy/test --long)"
    [ -z "$(chosen long)" ] || notes+=("Not run, but advised: ./deploy/test --long $(chosen long | xargs)")
}

changed_lints() {
    local name programs=(--test tidy)
    if grep -qE '^(package|clippy):' <<<"$selection"; then
        for name in $(chosen clippy); do programs+=(--test "$name"); done
        step "formatting" lint_cargo fmt --all --check
        # Checking the unit tests would take as long again.
        step "clippy" lint_cargo clippy --locked --workspace --lib --bins "${programs[@]}" -- -D warnings
    fi
    for name in $(chosen lint); do
        case $name in
            scripts) step "shell scripts, Python, Ansible" ./deploy/lib/lint-scripts ;;
            alerts) step "alert rules" alert_rules ;;
            book) step "the manual and its links" ./deploy/book ;;
        esac
    done
}

# Builds the whole workspace, but only the selected kinds of tests: with one package alone, shared crates would get other
# features, and be built again.
changed_tier() {
    local word version filter='binary(=tidy)' targets=(--locked --workspace --test tidy)
    [ -z "$(chosen package)" ] || targets+=(--lib)
    for word in $(chosen package); do filter+=" | (kind(lib) & rdeps(=$word))"; done
    for word in $(chosen_tests); do
        targets+=(--test "${word%%:*}")
        case $word in
            *:*) filter+=" | (binary(=${word%%:*}) & test(/^${word#*:}::/))" ;;
            *) filter+=" | binary(=$word)" ;;
        esac
    done
    # The mutations test the simulator, not the rules.
    grep -qxE 'package:garden-sim|simulated:mutations' <<<"$selection" || filter="($filter) - (binary(=simulated) & test(/^mutations::/))"
    step "build" changed_build "${targets[@]}"
    [ "$failed" = 0 ] || finish
    step "tests without servers" env GARDEN_QUICK=1 cargo nextest run --profile offline "${targets[@]}" --filterset "$filter"
    if grep -qE '^(drivers|clusters|worlds)(:|$)' <<<"$selection"; then
        for version in "${versions[@]}"; do
            # A changed module may have only long tests.
            step "tests with servers, $(server_names "$version")" on_postgres "$version" \
                cargo nextest run --profile servers --no-tests warn "${targets[@]}" --filterset "$filter"
        done
    fi
    changed_lints
}

# changed_build TARGET...: the clusters run the agent, which belongs to another package.
changed_build() {
    cargo test --no-run "$@" || return
    [[ " $* " != *" clusters "* ]] || cargo build --locked --workspace --bin garden-agent --bin gardenctl --test tidy
}
