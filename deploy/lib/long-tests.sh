# shellcheck shell=bash
# The parts of ./deploy/test --long, one function each. Sourced after versions.sh. They run without `set -e`.
# shellcheck disable=SC2154 # project and targets are set by the script that sources this file

# shellcheck disable=SC2034 # for that script
declare -A long_groups=(
    [seeds]='new-schedules properties fuzz-proto fuzz-agent random-faults stories'
    [stack-deployment]='deploy-early-kills deploy-late-kills deploy-rollback deploy-lost-connection deploy-undo deploy-earlier-release deploy-lost-server deploy-defaults'
)
long_groups[containers]="stack-hosts ${long_groups[stack-deployment]} stack-services stack-faults stack-operations packages package-pages debian-13"
# shellcheck disable=SC2034,SC2206 # for that script; the groups are split on purpose
long_parts=(models backup-model schedules ${long_groups[seeds]} drivers clusters newest guarantees procedures backups sites monitoring patroni pages upgrades
    ${long_groups[containers]} manifests kubernetes openapi dependencies workflows)

# The exit status of a part that cannot run on this machine.
skipped=77

skip() {
    say "skipped: $*"
    return "$skipped"
}

# long_tests FILTER [OPTION...]: runs these tests with all their rounds, on the optimised programs that are shipped.
long_tests() {
    GARDEN_LONG=1 cargo nextest run --release --profile long --run-ignored all "${targets[@]}" --filterset "$@"
}

# long_tests_of PROGRAMS FILTER [OPTION...]: the same, but builds only these test programs. Optimising the unit tests
# would compile every crate a second time.
long_tests_of() {
    local program targets=(--locked --workspace)
    for program in $1; do targets+=(--test "$program"); done
    # The clusters run the agent, which belongs to another package.
    [[ $1 != *clusters* ]] || cargo build --release "${targets[@]}" --bins || return
    long_tests "${@:2}"
}

long_models() { long_tests_of models 'all()'; }

long_backup_model() { long_tests_of 'years ownership' 'all()' --success-output final; }

long_schedules() { long_tests_of simulated 'not test(new_seeds)' --success-output final; }

# In the parts with new seeds, a failure prints the seed that repeats it.
long_new_schedules() { long_tests_of simulated 'test(new_seeds)'; }

long_properties() {
    export PROPTEST_RNG_SEED=$SRANDOM
    say "PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
    GARDEN_LONG=1 cargo nextest run --profile long --run-ignored all "${targets[@]}" --filterset 'kind(lib)'
}

long_fuzz_proto() { long_tests_of offline 'test(/^fuzz::/) & test(of_proto)' --success-output final; }

long_fuzz_agent() { long_tests_of offline 'test(/^fuzz::/) - test(of_proto)' --success-output final; }

# chaos ARGUMENT...: it needs root for its networks and disks. sudo would drop the variables that name the programs.
chaos() {
    local name programs=()
    for name in "${!GARDEN_@}"; do [ -z "${!name}" ] || programs+=("$name=${!name}"); done
    as_root env "${programs[@]}" target/release/chaos "$@"
}

# Asynchronous commits are the stricter test of fencing.
long_random_faults() {
    local mode status=0
    release_programs || return
    for mode in quorum async; do
        chaos --minutes 20 --mode "$mode" --logs "target/logs/random-faults-$mode" || status=1
    done
    return "$status"
}

long_stories() {
    local status=0
    patroni_binaries && release_programs || return
    chaos compare --cases --logs target/logs/stories || status=1
    chaos compare --stories 24 --only-worse --logs target/logs/stories || status=1
    return "$status"
}

# The servers' version matters here, not the optimisation, so this part shares the build of the other tiers.
long_drivers() { cargo nextest run --profile servers --locked --workspace --test drivers; }

# Also those of --full, since they have more rounds here.
long_clusters() {
    local others='^(guarantees|procedures|backups|sites|monitoring|patroni|pages|emergencies|upgrade)::|::patroni::'
    if [ "$(postgres_major "$GARDEN_POSTGRES")" -lt 17 ]; then
        say "skipped: the tests from_version_17_*, which need --postgres 17 or later"
        others+='|::from_version_17_'
    fi
    long_tests_of 'worlds clusters' "binary(worlds) | (binary(clusters) - test(/$others/))"
}

# The clusters on the newest servers that Debian has. conda-forge has none that is newer.
long_newest() {
    local pgbouncer
    GARDEN_POSTGRES=$(postgres_binaries 19) || return
    GARDEN_ETCD_BIN=$(debian_newest etcd-server /usr/bin/etcd) || return
    GARDEN_HAPROXY_BIN=$(debian_newest haproxy /usr/sbin/haproxy) || return
    pgbouncer=$(debian_newest pgbouncer /usr/sbin/pgbouncer) || return
    # An older pgBackRest does not know this PostgreSQL.
    [ -n "${GARDEN_PGBACKREST:-}" ] || use_pgbackrest experimental || return
    export GARDEN_POSTGRES GARDEN_ETCD_BIN GARDEN_HAPROXY_BIN PATH=${pgbouncer%/*}:$PATH
    say "using $("$GARDEN_POSTGRES/postgres" --version), $("$GARDEN_ETCD_BIN" --version | sed -n 1p)," \
        "$("$GARDEN_HAPROXY_BIN" -v | sed -n 1p), $(pgbouncer --version | sed -n 1p)"
    long_clusters
}

long_guarantees() { long_tests_of clusters 'test(/^guarantees::/)'; }

long_procedures() {
    GARDEN_POSTGRES_18=$(postgres_binaries 18) || return
    GARDEN_POSTGRES_15=$(postgres_binaries 15) || return
    GARDEN_POSTGRES_17=$(postgres_binaries 17) || return
    GARDEN_RELEASED=$(released_agent) || return
    export GARDEN_POSTGRES_15 GARDEN_POSTGRES_17 GARDEN_POSTGRES_18 GARDEN_RELEASED
    long_tests_of clusters 'test(/^procedures::/)'
}

long_backups() {
    local status=0 dir=$project/target/cache/seaweedfs
    command -v micromamba >/dev/null || skip "the S3 server comes from conda-forge: install micromamba" || return
    conda seaweedfs "$dir" || return
    GARDEN_POSTGRES_18=$(postgres_binaries 18) || return
    GARDEN_POSTGRES_15=$(postgres_binaries 15) || return
    GARDEN_POSTGRES_14=$(postgres_binaries 14) || return
    export GARDEN_POSTGRES_14 GARDEN_POSTGRES_15 GARDEN_POSTGRES_18 GARDEN_SEAWEEDFS=$dir/bin/weed
    long_tests_of clusters 'test(/^backups::/)' || status=1
    release_programs && chaos backups --stories 40 --logs target/logs/backup-stories || status=1
    return "$status"
}

long_sites() { long_tests_of clusters 'test(/^sites::/)'; }

long_monitoring() {
    GARDEN_PROMETHEUS=$(prometheus_program prometheus) || return
    export GARDEN_PROMETHEUS
    long_tests_of clusters 'test(/^monitoring::/)'
}

long_patroni() {
    patroni_binaries || return
    export GARDEN_PATRONI GARDEN_PATRONICTL_BIN
    long_tests_of 'clusters drivers' 'test(/^(patroni|ctl_runs::query)::|::patroni::/)'
}

long_pages() {
    install_missing "${browser_packages[@]}" || return
    GARDEN_POSTGRES_17=$(postgres_binaries 17) || return
    GARDEN_POSTGRES_17_OLDER=$(postgres_binaries 17-older) || return
    GARDEN_POSTGRES_15=$(postgres_binaries 15) || return
    export GARDEN_POSTGRES_15 GARDEN_POSTGRES_17 GARDEN_POSTGRES_17_OLDER
    long_tests_of clusters 'test(/^(pages|emergencies)::/)'
}

long_upgrades() {
    GARDEN_RELEASED=$(released_agent) || return
    export GARDEN_RELEASED
    long_tests_of clusters 'test(/^upgrade::/)'
}

# With a test among the targets, the crates get the same features as in the other parts, so all parts share one build.
release_programs() { cargo build --release --locked --workspace --bins --test tidy; }

# in_containers COMMAND...: runs each command line as root, also after a failure.
in_containers() {
    docker info >/dev/null 2>&1 || skip "there is no Docker engine" || return
    local status=0 line words
    release_programs || return
    for line in "$@"; do
        read -ra words <<<"$line"
        as_root "${words[@]}" || status=1
    done
    return "$status"
}

long_stack_hosts() { in_containers './deploy/gardenos-prod/test --part hosts'; }
long_stack_services() { in_containers './deploy/gardenos-prod/test --part services'; }
long_stack_faults() { in_containers './deploy/gardenos-prod/test --part faults'; }
long_stack_operations() { in_containers './deploy/gardenos-prod/test --part operations'; }

long_deploy_early_kills() { in_containers './deploy/gardenos-prod/test-deploy --only early_kills'; }
long_deploy_late_kills() { in_containers './deploy/gardenos-prod/test-deploy --only late_kills'; }
long_deploy_rollback() { in_containers './deploy/gardenos-prod/test-deploy --only rollback'; }
long_deploy_lost_connection() { in_containers './deploy/gardenos-prod/test-deploy --only lost_connection'; }
long_deploy_undo() { in_containers './deploy/gardenos-prod/test-deploy --only undo'; }
long_deploy_earlier_release() { in_containers './deploy/gardenos-prod/test-deploy --only earlier_release'; }
long_deploy_lost_server() { in_containers './deploy/gardenos-prod/test-deploy --only lost_server'; }
long_deploy_defaults() { in_containers './deploy/gardenos-prod/test-deploy --only only_the_host'; }

long_packages() {
    in_containers && ./deploy/package --programs target/release &&
        in_containers ./deploy/packaging/test{,-debian} ./deploy/ansible/test './deploy/lib/test-fresh-host 12'
}

long_package_pages() { in_containers ./deploy/packaging/test-{hosts,pages,procedures}; }

long_debian_13() {
    in_containers && ./deploy/package --programs target/release &&
        in_containers ./deploy/{packaging/test,packaging/test-pages,ansible/test}' --debian 13' \
            './deploy/packaging/test-hosts --debian 13 year' './deploy/lib/test-fresh-host 13'
}

long_manifests() {
    command -v micromamba >/dev/null || skip "Kubernetes comes from conda-forge: install micromamba" || return
    as_root ./deploy/kubernetes/test drift
}

long_kubernetes() {
    long_manifests || return
    [ "$(docker info --format '{{.CgroupVersion}}' 2>/dev/null)" = 1 ] || skip "the test cluster needs a Docker engine with cgroup v1" || return
    in_containers ./deploy/kubernetes/test
}

long_openapi() { release_programs && ./deploy/lib/schemathesis.sh; }

# Advisories need a database from the internet, so they are checked only with GARDEN_ADVISORIES=1.
long_dependencies() {
    cargo_tool cargo-deny "$deny_release" || return
    cargo deny --locked --all-features check licenses bans sources ${GARDEN_ADVISORIES:+advisories}
}

long_workflows() {
    local dir=$project/target/cache/actionlint
    if ! command -v actionlint >/dev/null; then
        command -v micromamba >/dev/null || skip "install actionlint or micromamba" || return
        conda actionlint "$dir" || return
    fi
    PATH=$PATH:$dir/bin actionlint
}
