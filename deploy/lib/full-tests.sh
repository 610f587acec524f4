# shellcheck shell=bash
# The steps of ./deploy/test --full. Sourced by that script.
# shellcheck disable=SC2154 # set by that script

# Each release of Rust adds warnings, which must not fail an unchanged commit. .github/workflows/test.yml has it, too.
lint_rust=1.100.1

# lint_cargo ARGUMENT...
lint_cargo() {
    if [[ $(cargo --version) = "cargo $lint_rust "* ]]; then
        cargo "$@"
    elif rustup run "$lint_rust" true 2>/dev/null; then
        rustup run "$lint_rust" cargo "$@"
    else
        cargo "$@" || die "the lints are meant for Rust $lint_rust; to use it: rustup toolchain install $lint_rust"
    fi
}

rustdoc() { RUSTDOCFLAGS='-D warnings' lint_cargo doc --locked --workspace --lib --no-deps; }

alert_rules() {
    local promtool alert dir=deploy/monitoring
    promtool=$(prometheus_program promtool) || return
    while read -r alert; do
        grep -q "alertname=\"$alert\"" "$dir/alerts-test.yml" || die "no test in $dir/alerts-test.yml fires $alert"
        grep -qx "## $alert" docs/how-to/alerts.md || die "docs/how-to/alerts.md has no section for $alert"
    done < <(sed -n 's/^ *- alert: //p' "$dir"/alerts{,-stack}.yml)
    "$promtool" check rules "$dir"/alerts{,-stack}.yml deploy/gardenos-prod/monitoring/alerts.yml &&
        "$promtool" test rules "$dir/alerts-test.yml"
}

all_lints() {
    step "formatting" lint_cargo fmt --all --check
    step "shell scripts, Python, Ansible" ./deploy/lib/lint-scripts
    step "alert rules" alert_rules
    step "the manual and its links" ./deploy/book
    step "clippy" lint_cargo clippy --locked --workspace --all-targets -- -D warnings
    # --all-targets leaves out the test programs that start servers, and overrides the pattern that names them.
    step "clippy, tests with servers" lint_cargo clippy "${targets[@]}" -- -D warnings
    step "rustdoc" rustdoc
}

# full_tier FILTER FILTER: of the tests without servers, and of those with servers.
full_tier() {
    local version
    step "build" cargo test --no-run "${targets[@]}"
    step "examples in the documentation" cargo test --locked --workspace --doc
    step "tests without servers" cargo nextest run --profile offline "${targets[@]}" --filterset "$1"
    for version in "${versions[@]}"; do
        step "tests with servers, $(server_names "$version")" \
            on_postgres "$version" cargo nextest run --profile servers "${targets[@]}" --filterset "$2"
    done
    step "waiting for the locks of apt" ./deploy/lib/test-apt-wait
    step "the programs for which replace-agent waits" ./deploy/lib/test-replace-agent
    step "an upgrade and a restore of a lived-in database" lived_in
}

lived_in() {
    GARDEN_POSTGRES_17=$(postgres_binaries 17) || return
    GARDEN_POSTGRES_18=$(postgres_binaries 18) || return
    export GARDEN_POSTGRES_17 GARDEN_POSTGRES_18
    cargo nextest run "${targets[@]}" --filterset 'test(/^procedures::lived_in::/)'
}
