name: test
on: [push, pull_request]
permissions:
  contents: read
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        options: ["", "--long dependencies oldest-rust"]
    runs-on: ubuntu-24.04
    container:
      image: rust:1-bookworm
      # The tests create namespaces.
      options: --privileged
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - run: ./deploy/test ${{ matrix.options }}
