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
