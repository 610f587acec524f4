name: test
on:
  push:
    # For a tag, release.yml calls this workflow.
    branches: ["**"]
  pull_request:
  workflow_call:
permissions:
  contents: read
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: tests, rust: 1-bookworm, run: ./deploy/test && ./deploy/test --rest}
          - {name: debian-13, rust: 1-trixie, run: ./deploy/demo && ./deploy/test}
          # The version is lint_rust of deploy/lib/full-tests.sh.
          - {name: lints, rust: 1.100.1-bookworm, run: ./deploy/test --lints}
          - {name: dependencies, rust: 1-bookworm, run: ./deploy/test --long dependencies}
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    container:
      image: rust:${{ matrix.rust }}
      # The tests create namespaces.
      options: --privileged
    env:
      # Incremental builds would fill the cache.
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
        # The README's commands must work without it.
        if: matrix.name != 'debian-13'
        with:
          init-shell: none
      - id: rust
        run: echo "version=$(rustc --version | cut -d ' ' -f 2)" >>"$GITHUB_OUTPUT"
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            target/cache
            target/debug
          key: ${{ matrix.name }}-${{ steps.rust.outputs.version }}-${{ hashFiles('Cargo.lock', 'deploy/lib/*') }}
      - run: ${{ matrix.run }}
