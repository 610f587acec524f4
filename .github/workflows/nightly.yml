name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        options:
          - models
          - schedules seeds
          - guarantees
          - patroni
          - pages upgrades openapi dependencies
          - clusters --postgres 14
          - clusters --postgres 15
          - clusters --postgres 16
          - clusters --postgres 17
          - clusters --postgres 18
          - clusters --postgres 19
          - clusters --etcd 3.5
    env:
      GARDEN_ADVISORIES: "1"
    runs-on: ubuntu-24.04
    container:
      image: rust:1-bookworm
      # The tests create namespaces.
      options: --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build released versions from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - run: ./deploy/test --long ${{ matrix.options }}
