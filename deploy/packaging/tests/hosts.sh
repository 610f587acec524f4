# shellcheck shell=bash
# What the tests of the pages share: hosts with systemd in containers, and the commands of the pages. The host nodeN
# has the address 10.0.0.N, as on the pages, in a network that has no route to or from this machine.
# shellcheck source=deploy/lib/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/common.sh"
# shellcheck source=deploy/lib/docker.sh
source "$project/deploy/lib/docker.sh"
network=garden-hosts-$$ nodes=() clients=() arguments=() mounts=() password=only-for-this-test built=$project/target/release

while [ $# -gt 0 ]; do
    case $1 in
        --programs) built=$(cd "${2:?--programs needs a directory}" && pwd) && shift ;;
        --debian) use_debian "${2:-}" && shift ;;
        -h | --help) sed -n '2,/^set /s/^# \{0,1\}//p' "$0" && exit ;;
        -*) die "unknown option $1" ;;
        *) arguments+=("$1") ;;
    esac
    shift
done
[ "$(id -u)" -eq 0 ] || die "this needs root"
work=$(mktemp -d)
# The trap may run while the output of a command is redirected.
exec 3>&1

# on NODE COMMAND...
on() { docker exec --workdir /root "$network-$1" "${@:2}"; }

remove_hosts() {
    nodes+=("${clients[@]}")
    [ "${#nodes[@]}" -eq 0 ] || docker rm -fv "${nodes[@]/#/$network-}" >/dev/null
    nodes=() clients=()
}

# shellcheck disable=SC2317 # called by the trap
clean() {
    local status=$? node
    for node in "${nodes[@]}"; do
        [ "$status" = 0 ] || on "$node" journalctl --no-pager -o short-precise -n 150 -u 'garden-*' -u 'patroni*' -u 'vip-manager*' >&3 || true
    done
    remove_hosts || true
    docker network rm "$network" >/dev/null 2>&1 || true
    rm -rf "$work"
}
trap clean EXIT
trap 'exit 1' INT TERM

# wait_for SECONDS WHAT COMMAND...
wait_for() {
    local limit=$1 what=$2 begin=$SECONDS
    until "${@:3}" >"$work/last" 2>&1; do
        [ $((SECONDS - begin)) -lt "$limit" ] || die "$what: not within $limit s: $(cat "$work/last")"
        sleep 0.5
    done
    echo "    $what ($SECONDS s)"
}

# check FACT COMMAND...
check() {
    "${@:2}" >"$work/last" 2>&1 || die "not true: $1: $(cat "$work/last")"
    echo "    $1"
}

no() { ! "$@"; }

# refuses TEXT COMMAND...: the command fails, and prints this text.
refuses() {
    local output
    if output=$("${@:2}" 2>&1); then die "this succeeds: ${*:2}: $output"; fi
    [[ $output = *"$1"* ]] || die "'$1' is missing in the output of ${*:2}: $output"
    echo "    refused: $1"
}

sql() { on "$1" runuser -u postgres -- env --chdir=/ psql -h /var/run/postgresql -XAtq -v ON_ERROR_STOP=1 -c "$2"; }
postmaster() { on "$1" pgrep --oldest --exact postgres; }
agent() { on "$1" systemctl show --property=MainPID --value garden-agent; }
is_primary() { [ "$(sql "$1" 'SELECT pg_is_in_recovery()' 2>/dev/null)" = f ]; }

# Prints the node whose PostgreSQL is the primary, and fails if there is none.
primary() {
    local node
    for node in "${nodes[@]}"; do
        if is_primary "$node"; then echo "$node" && return; fi
    done
    return 1
}

# streaming COUNT: so many standbys stream from the primary.
streaming() { [ "$(sql "$(primary)" "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND application_name LIKE 'node%'")" = "$1" ]; }

# prepare IMAGE: builds the package and the image of the hosts, which is `package`, `debian` or `fresh`.
prepare() {
    "$project/deploy/package" --programs "$built" --deb "$work/garden-agent_1.deb"
    host_image systemd systemd/tests
    host_image package packaging/tests
    [ "$1" = package ] || host_image "$1" "packaging/tests/$1"
    docker network create --internal --subnet 10.0.0.0/24 --gateway 10.0.0.254 \
        --opt com.docker.network.bridge.inhibit_ipv4=true "$network" >/dev/null
}

# start_hosts NODE...: each has the package in /root, not yet installed. Data is kept in memory, so that the hosts do not
# stall each other on one disk, except on the nodes that `rebooted` names.
start_hosts() {
    local node memory
    for node in "$@"; do
        memory=(--tmpfs /var/lib/postgresql --tmpfs /var/lib/garden-etcd --tmpfs /var/lib/etcd)
        [[ " ${rebooted:-} " != *" $node "* ]] || memory=()
        docker run --detach --name "$network-$node" --hostname "$node" --network "$network" --ip "10.0.0.${node#node}" \
            --cap-add ALL --cap-drop SYS_RESOURCE --security-opt seccomp=unconfined --security-opt apparmor=unconfined \
            --security-opt systempaths=unconfined --cgroupns private --tmpfs /run --tmpfs /run/lock --tmpfs /tmp \
            "${memory[@]}" "${mounts[@]}" --env container=docker "$image" >/dev/null
        nodes+=("$node")
        docker cp "$work/garden-agent_1.deb" "$network-$node:/root"
        # Not every engine lets a container raise limits. The drop-in applies to all units garden-*.
        typed "$node" "mkdir /etc/systemd/system/garden-.service.d
            printf '%s\n' '[Service]' OOMScoreAdjust=0 LimitMEMLOCK=65536 LimitRTPRIO=0 LimitNOFILE=10000 \
                >/etc/systemd/system/garden-.service.d/limits.conf
            echo 'APT::Get::Assume-Yes true;' >/etc/apt/apt.conf.d/yes
            echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/quick
            chown postgres: /var/lib/postgresql
            chown etcd: /var/lib/etcd"
    done
    for node in "$@"; do
        wait_for 60 "$node runs" on "$node" systemctl is-system-running
    done
}

# lose NODE...: the machines are gone at the same time, with their disks.
lose() {
    docker rm -fv "${@/#/$network-}" >/dev/null
    mapfile -t nodes < <(printf '%s\n' "${nodes[@]}" | grep -vx "${@/#/-e}")
}

# typed NODE SCRIPT: runs commands of a page, with the node's own name where the page asks for it. The output is in $work/NODE.
typed() {
    on "$1" bash -euc "${2//me=node1/me=$1}" >"$work/$1" 2>&1 || die "on $1: $2"$'\n'"$(cat "$work/$1")"
}

# on_each SCRIPT: one node after the other.
on_each() {
    local node
    for node in "${nodes[@]}"; do typed "$node" "$1"; done
}

# on_all SCRIPT: all nodes at the same time.
on_all() {
    local node job jobs=()
    for node in "${nodes[@]}"; do
        typed "$node" "$1" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job"; done
}

# hand_out NODE...: copies the certificates to the nodes, where the pages use scp.
hand_out() {
    local node
    for node in "$@"; do
        on node1 tar -c "certs/$node" | docker exec -i "$network-$node" tar -C /root -x
    done
}

# move FROM TO FILE: moves a file in /root to another host.
move() {
    on "$1" tar -c --remove-files "$3" | docker exec -i "$network-$2" tar -C /root -x
}

# edit_example NODE: changes the marked lines, and no others.
edit_example() {
    on "$1" sed -i "/CHANGE/ { s/^name: node1/name: $1/; s/connect_address: 10.0.0.1/connect_address: 10.0.0.${1#node}/
        s/CHANGE-ME/$password/ }" patroni.yml
}

make_certificates() {
    typed node1 "$(block how-to/install-by-hand.md '2. Make')"
    hand_out node2 node3
}
