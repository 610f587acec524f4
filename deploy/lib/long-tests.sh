# shellcheck shell=bash
# The parts of ./deploy/test --long, one function each. Sourced after versions.sh. They run without `set -e`.
# shellcheck disable=SC2154 # project and targets are set by the script that sources this file

# shellcheck disable=SC2034 # for that script
long_parts=(models schedules seeds clusters guarantees patroni pages upgrades containers openapi dependencies oldest-rust workflows)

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

long_schedules() { long_tests_of simulated 'not test(new_seeds)' --success-output final; }

# A failure prints the seed that repeats it.
long_seeds() {
    export PROPTEST_RNG_SEED=$SRANDOM
    say "PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
    long_tests 'kind(lib) | test(new_seeds) | test(/^fuzz::/) | (binary(clusters) & test(/^random::/))'
}

# Also those of the second tier, since they have more rounds here.
long_clusters() {
    long_tests_of 'worlds clusters' 'binary(worlds) | (binary(clusters) - test(/^(random|guarantees|patroni|pages|emergencies|upgrade)::/) - test(a_patroni_member))'
}

long_guarantees() { long_tests_of clusters 'test(/^guarantees::/)'; }

long_patroni() {
    patroni_binaries || return
    export GARDEN_PATRONI GARDEN_PATRONICTL_BIN
    long_tests_of 'clusters drivers' 'test(/^(patroni|ctl_runs::query)::|a_patroni_member/)'
}

long_pages() {
    install_missing "${browser_packages[@]}" || return
    GARDEN_POSTGRES_17=$(postgres_binaries 17) || return
    GARDEN_POSTGRES_17_OLDER=$(postgres_binaries 17-older) || return
    export GARDEN_POSTGRES_17 GARDEN_POSTGRES_17_OLDER
    long_tests_of clusters 'test(/^(pages|emergencies)::/)'
}

long_upgrades() {
    local commit status=0 tests
    for commit in "${released_commits[@]}"; do
        tests='binary(clusters) & test(/^upgrade::/)'
        # Only the first version fills etcd. The first two have neither receipts nor /hold.
        [ "$commit" = 6a737b5 ] || tests+=' - test(/::space::/)'
        case $commit in 6a737b5 | 27c19b9) tests+=' - test(/::stored::/)' ;; esac
        GARDEN_RELEASED=$(released_agent "$commit") && export GARDEN_RELEASED && long_tests_of clusters "$tests" || status=1
    done
    return "$status"
}

release_programs() { cargo build --release --locked --workspace; }

long_containers() {
    docker info >/dev/null 2>&1 || skip "there is no Docker engine" || return
    local status=0
    release_programs || return
    # This includes deploy/systemd/test.
    as_root ./deploy/gardenos-prod/test || status=1
    ./deploy/package --programs target/release || return
    as_root ./deploy/packaging/test || status=1
    as_root ./deploy/packaging/test-pages || status=1
    as_root ./deploy/packaging/test-debian || status=1
    as_root ./deploy/ansible/test || status=1
    return "$status"
}

long_openapi() { release_programs && ./deploy/lib/schemathesis.sh; }

# Advisories need a database from the internet, so they are checked only with GARDEN_ADVISORIES=1.
long_dependencies() {
    cargo_tool cargo-deny "$deny_release" || return
    cargo deny --locked --all-features check licenses bans sources ${GARDEN_ADVISORIES:+advisories}
}

long_oldest_rust() {
    local version dir
    version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    if command -v micromamba >/dev/null; then
        dir=$project/target/cache/rust-$version
        conda "rust=$version" "$dir" && PATH=$dir/bin:$PATH cargo check "${targets[@]}" --bins
    else
        rustup toolchain install "$version" --profile minimal && rustup run "$version" cargo check "${targets[@]}" --bins
    fi
}

long_workflows() {
    local dir=$project/target/cache/actionlint
    if ! command -v actionlint >/dev/null; then
        command -v micromamba >/dev/null || skip "install actionlint or micromamba" || return
        conda actionlint "$dir" || return
    fi
    PATH=$PATH:$dir/bin actionlint
}
