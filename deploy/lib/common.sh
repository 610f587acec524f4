# shellcheck shell=bash
# What ./deploy/demo and ./deploy/test share: messages, root rights, packages. Sourced, not run.

# The project's directory, whatever directory the caller is in.
project=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=deploy/lib/programs.sh
source "$project/deploy/lib/programs.sh"

say() { printf '==> %s\n' "$*"; }

die() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

cargo_version() { sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' "$project/Cargo.toml"; }

# Whether the commit has the tag of that version.
is_release() { git -C "$project" describe --tags --exact-match --match "v$(cargo_version)" >/dev/null 2>&1; }

# Runs a command as root: directly, or through sudo.
as_root() {
    if [ "$(id -u)" -eq 0 ]; then
        "$@"
    elif command -v sudo >/dev/null; then
        sudo "$@"
    else
        die "this needs root or sudo: $*"
    fi
}

# with_apt COMMAND...: runs it as root, and waits up to a quarter of an hour while another program uses apt.
with_apt() { as_root "$project/deploy/lib/apt-wait" 900 "$@"; }

# missing_packages PACKAGE=PROBE...: prints each package whose probe does not exist. A probe is a path or the name of a
# program; a colon separates alternatives.
missing_packages() {
    local pair probe probes
    for pair in "$@"; do
        IFS=: read -ra probes <<<"${pair#*=}"
        for probe in "${probes[@]}"; do
            if [[ $probe = /* && -e $probe ]] || program "$probe" >/dev/null; then continue 2; fi
        done
        echo "${pair%%=*}"
    done
}

# can_provide PACKAGE=PROBE...: whether each package is installed or can be. If not, it prints the reason.
can_provide() {
    local missing
    mapfile -t missing < <(missing_packages "$@")
    [ "${#missing[@]}" -gt 0 ] || return 0
    if ! command -v apt-get >/dev/null; then
        echo "there is no apt-get; install your system's equivalent of these Debian packages: ${missing[*]}"
    elif [ "$(id -u)" -ne 0 ] && ! sudo -p "[sudo] password for %p, to install ${missing[*]}: " true 2>/dev/null; then
        echo "root or sudo is needed to install these packages: ${missing[*]}"
    else
        return 0
    fi
    return 1
}

# install_missing PACKAGE=PROBE...
install_missing() {
    local missing reason
    mapfile -t missing < <(missing_packages "$@")
    [ "${#missing[@]}" -gt 0 ] || return 0
    reason=$(can_provide "$@") || die "$reason"
    say "installing with apt-get, without starting or enabling a server: ${missing[*]}"
    with_apt "$project/deploy/lib/apt-install" "${missing[@]}" || die "apt-get could not install: ${missing[*]}"
}

# What building needs: a linker, protoc with the files it includes for etcd's protocol, certificates for
# the registry. protoc only recommends those files, and recommendations are not installed.
# shellcheck disable=SC2034 # for the scripts that source this file
build_packages=(
    gcc=cc
    libc6-dev=/usr/include/stdio.h
    protobuf-compiler=protoc
    libprotobuf-dev=/usr/include/google/protobuf/descriptor.proto:/usr/local/include/google/protobuf/descriptor.proto
    ca-certificates=/etc/ssl/certs/ca-certificates.crt:/etc/pki/tls/cert.pem:/etc/ssl/ca-bundle.pem
)

# cluster_packages: prints what a cluster needs. The package postgresql is the distribution's version.
cluster_packages() {
    printf '%s\n' "postgresql=$(installed_postgres)" "etcd-server=${GARDEN_ETCD_BIN:-etcd}" \
        "haproxy=${GARDEN_HAPROXY_BIN:-haproxy}" pgbouncer=pgbouncer
}

# use_postgres DIR: selects the programs that the user has named.
use_postgres() {
    [ -x "$1/postgres" ] || die "there is no program postgres in $1; name PostgreSQL's bin directory"
    GARDEN_POSTGRES=$(realpath "$1")
    export GARDEN_POSTGRES
}

# use_installed_postgres: call it after the installation.
use_installed_postgres() {
    local dir
    dir=$(installed_postgres) || die "there is no PostgreSQL 14 to 19; install one, and name its programs with --postgres DIR"
    use_postgres "$dir"
}

# What the tests of the status page use.
# shellcheck disable=SC2034 # for the scripts that source this file
browser_packages=(
    chromium=/usr/bin/chromium
    chromium-driver=/usr/bin/chromedriver
    curl=/usr/bin/curl
    fonts-inter=/usr/share/doc/fonts-inter
)
# What the page on restoring a cluster uses.
# shellcheck disable=SC2034 # for the scripts that source this file
backup_package=(pgbackrest=/usr/bin/pgbackrest)

# Finds cargo, also in rustup's directory when no login shell has added that to PATH.
find_cargo() {
    local oldest found
    oldest=$(oldest_rust)
    command -v cargo >/dev/null || PATH="$HOME/.cargo/bin:$PATH"
    command -v cargo >/dev/null || die "no cargo: install Rust $oldest or later, https://rustup.rs"
    found=$(cargo --version | cut -d ' ' -f 2)
    printf '%s\n' "$oldest" "$found" | sort --version-sort --check=quiet ||
        die "Rust $found is too old: install Rust $oldest or later, https://rustup.rs"
}

oldest_rust() { sed -n 's/^rust-version = "\(.*\)"/\1/p' "$project/Cargo.toml"; }
