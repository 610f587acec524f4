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
          - backup-model
          - schedules
          - new-schedules
          - properties
          - random-faults
          - stories
          - fuzz-proto
          - fuzz-agent
          - procedures
          - backups
          - sites
          - monitoring
          - guarantees
          - guarantees --postgres 18
          - patroni
          - pages
          - upgrades
          - openapi dependencies
          - drivers --postgres 14
          - drivers --postgres 15
          - drivers --postgres 16
          - drivers --postgres 17
          - drivers --postgres 18
          - drivers --postgres 19
          - drivers --etcd 3.4
          - clusters --postgres 14
          - clusters --postgres 15
          - clusters --postgres 16
          - clusters --postgres 17
          - clusters --postgres 18
          - clusters --postgres 19
          - clusters --etcd 3.4
          - newest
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
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: ./deploy/test --long ${{ matrix.options }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs of ${{ matrix.options }}
          path: target/logs
          if-no-files-found: ignore
  containers:
    strategy:
      fail-fast: false
      matrix:
        part:
          - stack-hosts
          - deploy-early-kills
          - deploy-late-kills
          - deploy-rollback
          - deploy-lost-connection
          - deploy-undo
          - deploy-earlier-release
          - deploy-lost-server
          - deploy-defaults
          - stack-services
          - stack-faults
          - stack-operations
          - packages
          - package-pages
          - debian-13
          # The part kubernetes needs cgroup v1, which the runners lack.
          - manifests
    runs-on: ubuntu-24.04
    container:
      image: rust:1-bookworm
      # For deploy/lib/start-docker.
      options: --privileged --volume /var/lib/docker
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD" && apt-get update && apt-get install -y docker.io docker-compose
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: ./deploy/lib/start-docker
      - run: ./deploy/test --long ${{ matrix.part }}
  # What the other jobs replace: the compiled agent, PGDG's packages, Supabase's own images, and systemd.
  gardenos-defaults:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: Let root log in on this machine
        run: |
          sudo ./deploy/lib/apt-wait 900 sh -c 'apt-get update && apt-get install -y openssh-server'
          cd "$RUNNER_TEMP"
          ssh-keygen -q -t ed25519 -N '' -f key
          sudo mkdir -p /run/sshd
          sudo /usr/sbin/sshd -f /dev/null -o ListenAddress=127.0.0.1:2222 -o "AuthorizedKeysFile=$PWD/key.pub" -o StrictModes=no -o UsePAM=yes
          printf 'Port 2222\nIdentityFile %s/key\nStrictHostKeyChecking accept-new\n' "$PWD" >ssh_config
      - run: deploy/deploy-gardenos-prod-to-hetzner.sh --ssh-config "$RUNNER_TEMP/ssh_config" --without-old --yes root@localhost
      - name: No extension is missing, and the smoke test has no warning
        shell: bash
        run: |
          sudo /opt/gardenos-prod/scripts/smoke | tee smoke.log
          if sudo grep -E '^ +warning|NOT IN THIS IMAGE: no archive has postgresql-[0-9]+-[a-z]' smoke.log /var/lib/gardenos/build.log; then exit 1; fi
      - if: failure()
        run: sudo /opt/gardenos-prod/scripts/compose logs --tail 100
  workflows:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.7
