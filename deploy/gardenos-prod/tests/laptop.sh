# shellcheck shell=bash
# The operator's machine: a POSIX shell, BSD's tar and awk, and no GNU program. Sourced by lib.sh.
# shellcheck disable=SC2154,SC2034 # project and work are set by the test, which uses script and setup_script

# make_laptop CHECKOUT: sets `script` and `setup_script` to commands that run these two there.
make_laptop() {
    local bin=$work/laptop name
    install_missing dash=dash libarchive-tools=bsdtar original-awk=original-awk toybox=toybox busybox=busybox perl=shasum git=git openssh-client=ssh
    mkdir -p "$bin"
    for name in basename cat chmod cksum cmp cp cut date dirname du find grep head install mkdir mktemp mv paste rm sed seq sleep tail; do
        ln -sf "$(command -v toybox)" "$bin/$name"
    done
    for name in sh=dash tar=bsdtar awk=original-awk tr=busybox shasum ssh curl git "psql=$(installed_postgres)/psql"; do
        ln -sf "$(command -v "${name#*=}")" "$bin/${name%=*}"
    done
    script=$work/deploy-gardenos-prod-to-hetzner.sh setup_script=$work/setup-local-for-hetzner-gardenos.sh
    for name in "$script" "$setup_script"; do
        # A test that was started in the background inherits an ignored SIGINT, which no shell can trap again.
        # shellcheck disable=SC2016 # for that shell
        printf '#!/bin/sh\nexec env --default-signal=INT PATH="${MOCKS:+$MOCKS:}"%q sh %q "$@"\n' "$bin" "$1/deploy/${name##*/}" >"$name"
        chmod 755 "$name"
    done
}
