name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/test.yml
  package:
    needs: test
    runs-on: ubuntu-24.04
    container:
      image: rust:1-bookworm
      # The test mounts its own files, so the Docker engine runs in this container.
      options: --privileged --volume /var/lib/docker
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD" && apt-get update && apt-get install -y docker.io
      - run: ./deploy/package
      - run: |
          dockerd >/tmp/dockerd.log 2>&1 &
          timeout 60 sh -c 'until docker info; do sleep 1; done'
          ./deploy/packaging/test
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
          if-no-files-found: error
