# shellcheck shell=bash
# A step of deploy/gardenos-prod/test: scripts/build-images compiles within limits, and reuses dependencies. A workspace
# of three lines stands in for the agent, and this machine's Rust for the published image. Sourced.
# shellcheck disable=SC2154 # project and work are set by the test

rust_image() {
    local name=garden-rust-$$ root
    root=$(rustc --print sysroot)
    docker run --name "$name" --volume "$root:/rust:ro" debian:bookworm-slim sh -ec 'apt-get update; apt-get install -y --no-install-recommends gcc libc6-dev
        cd /rust; cp -a --parents bin/cargo bin/rustc lib/lib* lib/rustlib/*-gnu /usr/local' >"$work/build-rust.log" 2>&1
    docker commit "$name" gardenos/test-rust:1 >/dev/null
    docker rm "$name" >/dev/null
}

# small_workspace DIR: the build script prints the limits of its control group, of version 2 or 1.
small_workspace() {
    mkdir -p "$1"/{src,dependency/src}
    (cd "$project" && cp -r --parents deploy/{Dockerfile,docker,haproxy,monitoring,systemd,gardenos-prod/{postgres,scripts}} "$1")
    printf '[package]\nname = "garden-agent"\nedition = "2021"\n[dependencies]\ndependency.path = "dependency"\n[workspace]\n' >"$1/Cargo.toml"
    printf '[package]\nname = "dependency"\nedition = "2021"\n' >"$1/dependency/Cargo.toml"
    touch "$1"/{src/main.rs,dependency/src/lib.rs}
    cat >"$1/build.rs" <<'END'
fn main() {
    for file in ["memory.max", "cpu.max", "memory/memory.limit_in_bytes", "cpu/cpu.cfs_quota_us"] {
        if let Ok(limit) = std::fs::read_to_string(format!("/sys/fs/cgroup/{file}")) { print!("cargo:warning=limit {limit}") }
    }
}
END
    (cd "$1" && cargo generate-lockfile --quiet --offline)
}

limited_build() {
    local version dir=$work/small-workspace
    find_cargo
    base_image bookworm
    rust_image
    small_workspace "$dir"
    for version in 0.3.0 0.3.1; do
        echo "fn main() { println!(\"$version\") }" >"$dir/src/main.rs"
        echo BUILD_ARGUMENTS=RUST_IMAGE=gardenos/test-rust:1 >"$work/build.env"
        GARDENOS_ENV=$work/build.env "$dir/deploy/gardenos-prod/scripts/build-images" slim >"$work/build.log" 2>&1 || { tail "$work/build.log" && die "the build fails"; }
        grep -E '^==> compiling|Compiling|: limit' "$work/build.log"
        [ "$(docker run --rm --network none gardenos/agent:1)" = "$version" ] || die "the image has other sources than $version"
        [ "$(grep -cE ': limit [0-9]{5,13}( |$)' "$work/build.log")" = 2 ] || die "the compiler's memory and CPU are not limited"
    done
    ! grep -q 'Compiling dependency' "$work/build.log" || die "the dependencies are compiled again"
    docker rmi gardenos/{agent,toolchain,test-rust}:1 >/dev/null
    docker volume rm gardenos-build >/dev/null
}
