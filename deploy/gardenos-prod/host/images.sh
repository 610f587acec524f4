# shellcheck shell=bash
# The steps that install Docker and provide the images.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

has_compose() { docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null; }

# A server that has just booted may still be installing its updates.
with_apt() { bash "$received/deploy/lib/apt-wait" 900 "$@"; }

step_docker() {
    local wanted=() package
    command -v docker >/dev/null || wanted+=(docker.io)
    command -v openssl >/dev/null || wanted+=(openssl)
    command -v curl >/dev/null || wanted+=(curl)
    /usr/bin/python3 -c 'import websocket' 2>/dev/null || wanted+=(python3-websocket)
    if [ "${#wanted[@]}" -gt 0 ] || ! has_compose; then
        command -v apt-get >/dev/null || die "install these packages by hand, then run this again: ${wanted[*]:-docker-compose}"
        # Finish any interrupted installation.
        with_apt dpkg --configure -a >/dev/null
        with_apt apt-get update -qq
        has_compose || for package in docker-compose-v2 docker-compose-plugin docker-compose; do
            # Package names differ between distributions, so use the first that is available.
            if apt-cache show "$package" >/dev/null 2>&1; then wanted+=("$package") && break; fi
        done
        # Debian 13 only recommends Docker's client and AppArmor. needrestart would restart the old database.
        DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 with_apt apt-get install -qqy "${wanted[@]}" >"$var/apt.log" 2>&1 ||
            { tail -n 5 "$var/apt.log" >&2 && die "apt-get cannot install ${wanted[*]}"; }
        say "installed ${wanted[*]}"
    fi
    if [ -d /run/systemd/system ]; then systemctl enable --now docker >/dev/null; fi
    until_true 60 "the Docker engine answers" docker info
    has_compose || die "neither docker compose nor docker-compose is installed"
    docker compose version >/dev/null 2>&1 || docker-compose -f - config -q <<<'services: {test: {image: test, profiles: [test]}}' ||
        die "docker-compose cannot read a file with profiles, which the stack needs: install Compose 2 or docker-compose 1.29, then run this again"
    # The documented commands use the name docker-compose.
    if ! command -v docker-compose >/dev/null; then
        printf '#!/bin/sh\nexec docker compose "$@"\n' >/usr/local/bin/docker-compose
        chmod 755 /usr/local/bin/docker-compose
    fi
}

# The host keeps only the checksum, so that an archive is sent and loaded once.
load_images() {
    [ -e "$received/images.tar" ] || return 0
    docker load --quiet <"$received/images.tar" | sed 's/^/    /'
    echo "$IMAGES_SUM" >"$var/images"
    rm -f "$var/build.log" "$received/images.tar"
}

# check_image NAME: on Apple silicon, Docker builds for arm64 by default.
check_image() {
    local found wanted
    found=$(docker image inspect -f '{{.Architecture}}' "$1" 2>/dev/null) || die "the image $1 is not on the host: send it with --images FILE, or build it with --build"
    wanted=$(docker version -f '{{.Server.Arch}}')
    [ "$found" = "$wanted" ] || die "the image $1 is for $found, and this server needs $wanted: build or pull it with --platform linux/$wanted"
}

step_images() {
    local key name missing
    if [ "$BUILD" = yes ]; then
        say "building the images; the log is $var/build.log"
        "$stack/scripts/build-images" 2>&1 </dev/null | tee "$var/build.log" | sed -un 's/^==> \(using\|compiling\|building\)/    \1/p' ||
            { tail -n 20 "$var/build.log" >&2 && exit 1; }
    fi
    for key in {POSTGRES,ETCD,HAPROXY,PGBOUNCER}_IMAGE; do
        name=$(setting "$key")
        check_image "$name"
        say "$name $(docker image inspect -f '{{.Id}}' "$name" | cut -c 8-19)"
    done
    docker run --rm --network none --entrypoint gardenctl "$(setting POSTGRES_IMAGE)" backup list --help >/dev/null 2>&1 </dev/null ||
        die "the image $(setting POSTGRES_IMAGE) is of an earlier version, whose agent makes no backups: send a new one with --images FILE, or use --build"
    # Only now is it known which libraries the image has.
    [ -z "$(custom_libraries)" ] || "$stack/scripts/configure" </dev/null >/dev/null
    # These images are large, so pull them before the old database is locked.
    [ "$WITHOUT_SUPABASE" = yes ] || pull_supabase
    moving || return 0
    # A custom image may have different extensions.
    missing=$(missing_extensions "$(docker run --rm --network none --entrypoint sh "$(setting POSTGRES_IMAGE)" -c 'cd /usr/share/postgresql/*/extension && ls *.control' </dev/null | sed 's/\.control$//' | tr '\n' ' ')") ||
        die "cannot read the extensions of the old databases"
    [ -z "$missing" ] || die "$(about_extensions "$missing")"
}

# images_of SERVICE...: docker-compose 1.29 lists the services of all profiles, monitoring among them.
images_of() {
    compose config </dev/null | awk -v wanted=" $* " '
        /^  [^ ]+:$/ {name = $1; sub(/:$/, "", name)}
        /^    image: / && index(wanted, " " name " ") {print $2}' | sort -u
}

pull_supabase() {
    local image images supabase
    mapfile -t supabase < <(supabase_services)
    images=$(images_of "${supabase[@]}")
    [ -n "$images" ] || die "Compose names no image of Supabase's services"
    for image in $images; do
        # Images that were sent or built need no registry.
        docker image inspect "$image" >/dev/null 2>&1 || docker pull --quiet "$image" >"$var/pull.log" 2>&1 </dev/null ||
            { tail -n 3 "$var/pull.log" >&2 && die "the image $image cannot be pulled; try again later, or use --without-supabase"; }
        check_image "$image"
    done
    say "the images of Supabase's services are available"
}
