# shellcheck shell=bash
# Installs the files that the operator's machine has sent.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

sources=(Cargo.toml Cargo.lock proto agent chaos-tests deploy/prebuilt deploy/systemd deploy/haproxy)

# received_archive: prints the files reproducibly, and readable for the containers whatever the operator's umask is.
received_archive() {
    local what=(deploy/{gardenos-prod,monitoring,Dockerfile,docker})
    [ "$BUILD" = no ] || what+=("${sources[@]}")
    tar -C "$received" --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --mode=u+w,go=rX -cf - "${what[@]}"
}

received_sum() { received_archive | sha256sum | cut -d ' ' -f 1; }
is_installed() { [ "$(received_sum)" = "$(cat "$var/tree" 2>/dev/null)" ]; }

# unpack_files: installs the archive on standard input.
unpack_files() {
    # Any file below may have secrets, whatever its mode. Docker resolves the containers' mounts as root.
    install -d -m 700 "$base"
    install -d -m 755 "$base/deploy"
    # Files that the archive lacks must not be built. Cargo and BuildKit recognize a change by a file's time.
    (cd "$base" && rm -rf "${sources[@]}" deploy/docker deploy/gardenos-prod/{host,postgres,scripts/hand-over-backups})
    tar -C "$base" --touch -xf -
    sync -f "$base"
}

install_files() {
    local name
    # In a recovery, the settings were sent only for the check.
    [ "$MODE" != recover ] || rm -f "$received/settings"
    for name in settings secrets.tar; do
        if [ -e "$received/$name" ] && ! cmp -s "$received/$name" "$var/$name"; then mv "$received/$name" "$var/$name"; fi
    done
    if is_installed; then say "done before" && return; fi
    rm -f "$var/tree"
    received_archive | unpack_files
    received_sum >"$var/tree"
    say "installed in $base"
}
