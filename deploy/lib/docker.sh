# shellcheck shell=bash
# What the tests in containers share. Sourced after common.sh, not run.
# shellcheck disable=SC2154 # work is set by the test

# base_image SUITE: the Dockerfile's base, where no registry can be reached: Debian itself, by debootstrap.
base_image() {
    local suite=$1 root
    docker run --rm --pull never --network none "debian:$suite-slim" grep -rqs debian-security /etc/apt 2>/dev/null && return
    install_missing debootstrap=/usr/sbin/debootstrap
    root=$(mktemp -d /var/tmp/gardenos-base.XXXXXX)
    debootstrap --variant=minbase "$suite" "$root" http://deb.debian.org/debian >"$work/debootstrap.log" 2>&1
    # As the published image: with security updates, which can change how PostgreSQL behaves, and without the archives
    # that it was made from.
    echo "deb http://deb.debian.org/debian-security $suite-security main" >>"$root/etc/apt/sources.list"
    echo force-unsafe-io >"$root/etc/dpkg/dpkg.cfg.d/docker-apt-speedup"
    rm -rf "$root"/var/cache/apt/archives/*.deb "$root"/var/lib/apt/lists/*
    tar -C "$root" -c . | docker import - "debian:$suite-slim"
    rm -rf "$root"
}

# use_debian 12|13: selects the system of the hosts, and the PostgreSQL that it has.
# shellcheck disable=SC2034 # for the scripts that source this file
use_debian() {
    case $1 in
        12) host_suite=bookworm host_postgres=15 ;;
        13) host_suite=trixie host_postgres=17 ;;
        *) die "--debian takes 12 or 13" ;;
    esac
}
use_debian 12

# host_image NAME DIR: builds deploy/DIR/Dockerfile for that system, and sets `image` to its tag.
host_image() {
    image=gardenos/test-$1:$host_suite
    base_image "$host_suite"
    docker build -q --build-arg "SUITE=$host_suite" -t "$image" "$project/deploy/$2" >/dev/null
}

# block PAGE HEADING [NUMBER]: prints the first code block below the heading that contains this text, or that block.
block() {
    awk -v heading="$2" -v wanted="${3:-1}" '
        /^ *```/ { inside = !inside; if (inside && below) number++; next }
        !inside && /^#/ { below = index($0, heading) }
        inside && below && number == wanted { print; found = 1 }
        END { if (!found) { print "echo the page has no such block; exit 1"; exit 1 } }' "$project/docs/$1"
}
