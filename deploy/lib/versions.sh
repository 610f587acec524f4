# shellcheck shell=bash
# Other versions of PostgreSQL, etcd and pgBackRest, the released Patroni, and the released version of this project. They
# are put below target/, or below /var/cache if the user postgres must run them and cannot reach that. Sourced after common.sh.
# shellcheck disable=SC2154 # project is set by common.sh

# postgres_release MAJOR: its last release that conda-forge has.
postgres_release() {
    case $1 in
        14) echo 14.23 ;;
        15) echo 15.18 ;; # for major upgrades: 15.20 stores a column option that 18.6 does not know
        16) echo 16.14 ;;
        17) echo 17.10 ;;
        17-older) echo 17.9 ;; # for the test of a minor upgrade
        18) echo 18.6 ;;
        *) die "no binaries of PostgreSQL $1 are known here" ;;
    esac
}

# python_venv DIR: an environment of its own, since Debian's pip refuses to install into the system's.
# Debian's own Python: one below somebody's home could not be run by another user.
python_venv() {
    if ! /usr/bin/python3 -c 'import ensurepip' 2>/dev/null; then
        install_missing python3-venv=/nonexistent >&2
    fi
    /usr/bin/python3 -m venv "$1" >&2
}

# conda 'PACKAGE=VERSION...' DIR: installs programs from conda-forge into a directory of their own; skipped if it exists.
conda() {
    local dir=$2 wanted
    read -ra wanted <<<"$1"
    [ -e "$dir/.complete" ] && return
    rm -rf "$dir"
    micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge "${wanted[@]}" >&2 || return
    touch "$dir/.complete"
}

# open_cache: prints a directory that the user postgres can reach, under which root's tests run the servers. It is for
# programs that contain their own path, and so cannot be copied.
open_cache() {
    local cache=$project/target/cache
    mkdir -p "$cache"
    [ "$(id -u)" -ne 0 ] || runuser -u postgres -- test -x "$cache" || cache=/var/cache/garden-agent-tests
    echo "$cache"
}

# postgres_binaries MAJOR: prints the directory of its programs, which are conda-forge's.
postgres_binaries() {
    local release cache
    if [ "$1" = 19 ]; then
        debian_postgres "$1"
        return
    fi
    release=$(postgres_release "$1") || return
    command -v micromamba >/dev/null || die "this test takes PostgreSQL $release from conda-forge: install micromamba"
    cache=$(open_cache)
    (umask 022 && conda "postgresql=$release" "$cache/conda-postgresql-$release") || return
    echo "$cache/conda-postgresql-$release/bin"
}

# debian_mirror LABEL: where apt gets Debian's own packages here. The label is Debian or Debian-Security.
debian_mirror() {
    # shellcheck disable=SC2016 # apt fills it in
    apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Origin: Debian' "Label: $1" | sort -u | head -n 1
}

# apt_in DIR ARGUMENT...: apt-get with the lists and downloads in DIR, as on a system where nothing is installed. The
# system's own lists and settings stay as they are.
apt_in() {
    local apt=$1/apt
    shift
    (cd "$apt/cache/archives" && apt-get -qy -o "Dir::Etc::sourcelist=$apt/sources.list" -o Dir::Etc::sourceparts=- \
        -o "Dir::State::lists=$apt/lists" -o "Dir::State::status=$apt/status" -o "Dir::Cache=$apt/cache" \
        -o APT::Architectures::="$(dpkg --print-architecture)" "$@") >&2
}

# debian_lists DIR RELEASE...: empties DIR and fetches the lists of these releases of Debian for apt_in.
debian_lists() {
    local dir=$1 release label mirror
    shift
    rm -rf "$dir"
    mkdir -p "$dir/apt/lists/partial" "$dir/apt/cache/archives/partial"
    touch "$dir/apt/status"
    # Without its package lists, apt cannot report the label of a mirror.
    [ -n "$(debian_mirror Debian)" ] || with_apt apt-get update -q >&2
    for release in "$@"; do
        case $release in *-security) label=Debian-Security ;; *) label=Debian ;; esac
        mirror=$(debian_mirror "$label")
        [ -n "$mirror" ] || die "apt has no mirror of $label here, so there are no packages of $release"
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror $release main"
    done >"$dir/apt/sources.list"
    apt_in "$dir" update
}

# debian_unpack DIR PREFIX...: unpacks the downloads of apt_in whose names begin so, and runs none of their scripts.
debian_unpack() {
    local dir=$1 prefix package
    shift
    for prefix in "$@"; do
        for package in "$dir/apt/cache/archives/$prefix"*.deb; do
            dpkg-deb --extract "$package" "$dir" >&2 || return
        done
    done
    rm -r "$dir/apt"
}

# etcd_binary 3.4|3.5: prints the path of the server.
etcd_binary() {
    local dir=$project/target/cache/debian-etcd-$1
    local -A suites=([3.4]=bookworm [3.5]=trixie)
    if [ ! -e "$dir/.complete" ]; then
        debian_lists "$dir" "${suites[$1]}" && apt_in "$dir" download etcd-server && debian_unpack "$dir" etcd-server || return
        touch "$dir/.complete"
    fi
    echo "$dir/usr/bin/etcd"
}

# debian_without DIR PACKAGE...: lets apt_in take these packages as installed, so that it does not fetch them.
debian_without() {
    printf 'Package: %s\nStatus: install ok installed\nArchitecture: all\nVersion: 9999\n\n' "${@:2}" >"$1/apt/status"
}

# own_libraries DIR PROGRAM...: the programs of another release of Debian need its C library. This tells each of them to
# load its libraries from where debian_unpack has put them.
own_libraries() {
    local dir triplet program loader
    dir=$(realpath "$1") triplet=$(uname -m)-linux-gnu
    install_missing patchelf=/usr/bin/patchelf >&2
    # Debian 12 still has some libraries in /lib.
    loader=$(find "$dir" -path "*/$triplet/ld-linux-*" -print -quit)
    for program in "${@:2}"; do
        # Unlike a RUNPATH, an RPATH also holds for what the libraries and PostgreSQL's modules load.
        patchelf --set-interpreter "$loader" "$program" &&
            patchelf --force-rpath --set-rpath "$dir/usr/lib/$triplet:$dir/lib/$triplet" "$program" || return
    done
}

# debian_postgres MAJOR: prints the directory of the programs of a PostgreSQL that only Debian's experimental suite has.
debian_postgres() (
    umask 022
    dir=$(open_cache)/debian-postgresql-$1
    bin=$dir/usr/lib/postgresql/$1/bin
    if [ ! -e "$dir/.complete" ]; then
        debian_lists "$dir" sid experimental || return
        # Debian's own tools are not needed, and in sid their Perl is not always installable. libpq is fetched alone,
        # or apt would take the C library from experimental, too.
        debian_without "$dir" postgresql-common postgresql-client-common locales ssl-cert debconf libpq5
        apt_in "$dir" install --download-only --no-install-recommends "postgresql-$1" "postgresql-client-$1" || return
        # A version moves from experimental to sid when it is released.
        apt_in "$dir" download libpq5/experimental || apt_in "$dir" download libpq5 || return
        debian_unpack "$dir" lib zlib "postgresql-$1" "postgresql-client-$1" && own_libraries "$dir" "$bin"/* || return
        touch "$dir/.complete"
    fi
    echo "$bin"
)

# debian_newest PACKAGE PROGRAM: prints the path of that program from Debian's experimental suite, or else from sid.
debian_newest() (
    umask 022
    dir=$(open_cache)/debian-newest-$1
    if [ ! -e "$dir/.complete" ]; then
        debian_lists "$dir" sid experimental || return
        debian_without "$dir" postgresql-common adduser systemd
        # A package of experimental may need the libraries of that suite.
        suite=$(apt_in "$dir" download --print-uris "$1/experimental" >/dev/null 2>&1 && echo experimental) || suite=sid
        apt_in "$dir" install --download-only --no-install-recommends --target-release "$suite" "$1" || return
        debian_unpack "$dir" '' && install -D "$dir$2" "$dir/newest/${2##*/}" || return
        own_libraries "$dir" "$dir/newest/${2##*/}" || return
        touch "$dir/.complete"
    fi
    echo "$dir/newest/${2##*/}"
)

# shellcheck disable=SC2034 # for the scripts that source this file
pgbackrest_names=(debian-12 debian-13 experimental)

# pgbackrest_binary NAME: prints a directory that contains only the pgbackrest of that release of Debian.
pgbackrest_binary() (
    umask 022
    dir=$(open_cache)/debian-pgbackrest-$1
    case $1 in
        debian-12) releases=(bookworm) oldest=2.45 ;;
        debian-13) releases=(trixie) oldest=2.55 ;;
        # A version moves from experimental to sid.
        experimental) releases=(sid experimental) oldest=2.60 ;;
    esac
    if [ ! -e "$dir/.complete" ]; then
        debian_lists "$dir" "${releases[@]}" || return
        debian_without "$dir" postgresql-common
        newest=$(apt_in "$dir" download --print-uris pgbackrest/experimental >/dev/null 2>&1 && echo /experimental) || true
        apt_in "$dir" install --download-only --no-install-recommends "pgbackrest$newest" || return
        debian_unpack "$dir" lib zlib pgbackrest && install -D "$dir/usr/bin/pgbackrest" "$dir/bin/pgbackrest" || return
        own_libraries "$dir" "$dir/bin/pgbackrest" && found=$("$dir/bin/pgbackrest" version) || return
        dpkg --compare-versions "${found#* }" ge "$oldest" || die "$1 has $found, but the tests need $oldest or later"
        touch "$dir/.complete"
    fi
    echo "$dir/bin"
)

# shellcheck disable=SC2034 # for the scripts that source this file
nextest_release=0.9.155 deny_release=0.22.3

# cargo_tool NAME VERSION [OPTION...]: makes a subcommand of Cargo available, unless it is installed. It is built without
# optimisation, which takes a third of the time.
cargo_tool() {
    local dir=$project/target/cache/tools
    PATH=$PATH:$dir/bin
    command -v "$1" >/dev/null && return
    say "installing $1 $2"
    CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_INCREMENTAL=0 \
        cargo install --locked --debug --root "$dir" "$1@$2" "${@:3}"
}

# The release of Patroni that the agent is compared with. Other releases may behave differently.
patroni_release=4.1.5

# patroni_binaries: the released Patroni, whose programs run against our clusters and beside ours.
patroni_binaries() {
    local venv=$project/target/cache/patroni
    if [ ! -x "$venv/bin/patronictl" ] || ! "$venv/bin/python" -c 'import pysyncobj' 2>/dev/null; then
        python_venv "$venv" &&
            "$venv/bin/pip" --disable-pip-version-check --quiet install \
                "patroni[etcd,etcd3,raft]==$patroni_release" psycopg2-binary
    fi
    # shellcheck disable=SC2034 # for the scripts that source this file
    GARDEN_PATRONICTL_BIN=$venv/bin/patronictl
    GARDEN_PATRONI=$venv/bin/patroni
    local found
    found=$("$GARDEN_PATRONI" --version) || return
    [ "$found" = "patroni $patroni_release" ] ||
        die "$GARDEN_PATRONI is $found, not $patroni_release; remove $venv"
}

# The released version that upgrades are tried from, and back to.
released_commit=94ee1563

# released_agent: prints the directory of its programs. They are built once, from the repository's own history.
released_agent() {
    local dir=$project/target/cache/garden-agent-$released_commit shared=$project/target/cache/released-build
    # The tests need their behaviour, not their speed, so only the hashing of passwords is optimised.
    local profile=(debug=false opt-level=0 'package."*".debug-assertions=false'
        package.{'"*"',garden-agent,garden-config,garden-guardian}.opt-level=0 package.{postgres-protocol,sha2}.opt-level=3)
    if [ ! -e "$dir/.complete" ]; then
        git -C "$project" cat-file -e "$released_commit^{commit}" ||
            die "commit $released_commit is not in this clone: git fetch --unshallow"
        rm -rf "$dir"
        mkdir -p "$dir/source"
        # With the commit's date on the files, Cargo would reuse the crates of another version.
        git -C "$project" archive "$released_commit" | tar -x --touch -C "$dir/source" || return
        cargo build --release --locked --package garden-agent --manifest-path "$dir/source/Cargo.toml" \
            --target-dir "$shared" "${profile[@]/#/--config=profile.release.}" >&2 || return
        cp "$shared/release/garden-agent" "$shared/release/gardenctl" "$dir" || return
        rm -rf "$dir/source"
        touch "$dir/.complete"
    fi
    echo "$dir"
}

# ansible_tools: prints a directory with ansible-playbook and ansible-lint in bin.
ansible_tools() {
    local venv=$project/target/cache/ansible
    if [ ! -e "$venv/.complete" ]; then
        python_venv "$venv"
        "$venv/bin/pip" --disable-pip-version-check --quiet install ansible-core==2.19.15 ansible-lint==26.11.0 >&2 || return
        touch "$venv/.complete"
    fi
    echo "$venv"
}

# prometheus_program prometheus|promtool: prints its path. Debian 12 has both in one package, which would start a service if
# it were installed.
prometheus_program() {
    local dir=$project/target/cache/debian-promtool
    program "$1" && return
    if [ ! -e "$dir/.complete" ]; then
        debian_lists "$dir" bookworm && apt_in "$dir" download prometheus && debian_unpack "$dir" prometheus || return
        touch "$dir/.complete"
    fi
    echo "$dir/usr/bin/$1"
}

# mdbook_binary: prints the path of mdBook, which renders the manual.
mdbook_binary() {
    local release=0.5.2
    local dir=$project/target/cache/conda-mdbook-$release
    if command -v micromamba >/dev/null; then
        conda "mdbook=$release" "$dir" && echo "$dir/bin/mdbook"
    else
        find_cargo
        cargo_tool mdbook "$release" --no-default-features --features search >&2 && command -v mdbook
    fi
}
