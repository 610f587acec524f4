name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/test.yml
  long:
    strategy:
      fail-fast: false
      matrix:
        part: [guarantees, upgrades]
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
      - run: git config --global --add safe.directory "$PWD"
      - run: ./deploy/test --long ${{ matrix.part }}
  build:
    runs-on: ubuntu-24.04
    container:
      image: rust:1-bookworm
      # For deploy/lib/start-docker.
      options: --privileged --volume /var/lib/docker
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD" && apt-get update && apt-get install -y docker.io
      - run: ./deploy/lib/start-docker
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: ./deploy/release
      - run: ./deploy/packaging/test
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/dist
          if-no-files-found: error
  publish:
    needs: [test, long, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: target/dist
      - run: ./deploy/release --publish
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
