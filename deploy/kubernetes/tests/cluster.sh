# shellcheck shell=bash
# A real Kubernetes in containers, for deploy/kubernetes/test: three nodes, the control plane with the cluster's DNS, the
# provider's S3, and the administrator's machine with the balancer. Sourced.
# shellcheck disable=SC2154 # project, work and cache are set by the test

network=garden-kubernetes
declare -A addresses=([control]=10 [node1]=11 [node2]=12 [node3]=13 [s3]=20 [admin]=30)

# on MACHINE COMMAND...
on() { docker exec --interactive --workdir /clone "$network-$1" "${@:2}" </dev/null; }
kubectl() { on admin kubectl --namespace "$namespace" "$@"; }

# typed SCRIPT: runs commands of a page in the administrator's clone. Prints their output only if they fail.
typed() { on admin timeout 900 bash -euc "$1" >"$work/typed" 2>&1 || die "this fails: $1"$'\n'"$(tail -n 40 "$work/typed")"; }

# refuses TEXT SCRIPT: the commands must fail with this message.
refuses() {
    ! on admin bash -euc "$2" >"$work/typed" 2>&1 || die "this does not fail: $2"
    grep -q -- "$1" "$work/typed" || die "'$2' does not say '$1', but: $(cat "$work/typed")"
    echo "    refused: $(grep -m 1 -- "$1" "$work/typed" | cut -c 1-150)"
}

# await SECONDS WHAT COMMAND...
await() {
    local begin=$SECONDS
    until "${@:3}" >"$work/last" 2>&1; do
        [ $((SECONDS - begin)) -lt "$1" ] || die "$2: not within $1 s: $(tail -n 20 "$work/last")"
        sleep 1
    done
    echo "    $2: after $((SECONDS - begin)) s"
}

# Not --privileged: /sys and /proc/sys stay read-only, and the cgroups are the container's own. The network is internal,
# and drops all packets outside its subnet, so that also contains the pods and the Services.
create_machine() {
    local rights=(--cap-add NET_ADMIN)
    [[ $1 != node? ]] || rights=(--cap-add ALL --cap-drop SYS_RESOURCE --cap-drop SYS_MODULE --cap-drop SYS_TIME --cap-drop SYS_BOOT
        --security-opt seccomp=unconfined --security-opt apparmor=unconfined --cgroupns private)
    docker run --detach --pull never --init --name "$network-$1" --hostname "$1" --network "$network" --ip "10.40.0.${addresses[$1]}" \
        --network-alias "$1.gardenos.test" --dns 127.0.0.1 "${rights[@]}" --tmpfs /run:exec --volume /var --volume "$work/shared:/shared" \
        --volume "$cache/kubernetes:/kubernetes:ro" --volume "$cache/seaweedfs:/seaweedfs:ro" --volume "$work/clone:/clone" \
        gardenos/test-machine:1 /clone/deploy/kubernetes/tests/machine >/dev/null 2> >(grep -v 'Localhost DNS' >&2)
}

remove_machines() {
    local machine
    for machine in "${!addresses[@]}"; do docker rm -fv "$network-$machine" >/dev/null 2>&1 || true; done
    docker network rm "$network" >/dev/null 2>&1 || true
}

power_off() { docker kill "${@/#/$network-}" >/dev/null; }
power_on() { docker start "${@/#/$network-}" >/dev/null; }

# cut_off NODE: from the other nodes and the control plane. The balancer and S3 still reach it.
cut_off() {
    local n
    for n in 0 1 2 3; do
        [ "$1" != "node$n" ] || continue
        on "$1" iptables -t raw -A PREROUTING -i eth0 -s "10.40.0.1$n,10.42.$n.0/24" -j DROP
        on "$1" iptables -t mangle -A POSTROUTING -o eth0 -d "10.40.0.1$n,10.42.$n.0/24" -j DROP
    done
}
reconnect() { on "$1" sh -c 'iptables -t raw -F PREROUTING && iptables -t mangle -F POSTROUTING'; }

ready_nodes() { [ "$(kubectl get nodes --no-headers | grep -cw Ready)" = "$1" ]; }
is_not_ready() { kubectl get node "$1" --no-headers | grep -w NotReady; }

start_cluster() {
    local machine
    mkdir -p "$work/shared/images"
    docker build -q -t gardenos/test-machine:1 "$project/deploy/kubernetes/tests" >/dev/null
    printf 'FROM debian:bookworm-slim\nUSER 65535\nENTRYPOINT ["sleep", "infinity"]\n' | docker build -q -t gardenos/test-pause:1 - >/dev/null
    docker save -o "$work/shared/images/base.tar" gardenos/{test-pause:1,postgres:15,etcd:1,haproxy:1}
    docker network create --internal --subnet 10.40.0.0/14 "$network" >/dev/null
    for machine in control admin s3 node1 node2; do create_machine "$machine"; done
    await 600 "two nodes are ready" ready_nodes 2
    refuses 'need three nodes' 'deploy/kubernetes/prepare my-garden'
    create_machine node3
    await 600 "three nodes are ready" ready_nodes 3
}

# import_images ARCHIVE IMAGE...: on the present nodes, and on later ones.
import_images() {
    local node
    docker save -o "$work/shared/images/$1.tar" "${@:2}"
    for node in node{1,2,3}; do on "$node" ctr -n k8s.io images import "/shared/images/$1.tar" >/dev/null; done
}

# forget_free_volumes NODE: a provisioner would have no unused volumes on a lost disk.
forget_free_volumes() {
    kubectl get pv -l "node=$1" --no-headers | awk '$5 == "Available" {print $1}' | xargs -r docker exec "$network-admin" kubectl delete pv >/dev/null
}

# on_disk NODE COMMAND: changes the disk of a node that is off.
on_disk() { docker run --rm --pull never --network none --volumes-from "$network-$1" debian:bookworm-slim sh -ec "$2"; }

# reinstall NODE: it keeps only its name and the images.
reinstall() {
    forget_free_volumes "$1"
    on_disk "$1" 'rm -rf /var/volumes /var/lib/kubelet'
    power_on "$1"
}

# ---- the members ---------------------------------------------------------------------------------------------

# members: prints NAME ROLE STATE for each.
members() {
    local n
    for n in 1 2 3; do
        ! kubectl --request-timeout 5s exec "postgres-$n" -- gardenctl list -f tsv 2>/dev/null >"$work/members" || break
    done
    awk -F '\t' 'NR > 1 {print $2, $4, $5}' "$work/members"
}
leading_pod() { members | awk '$2 == "Leader" && $3 == "running" {print $1}' | grep .; }
node_of() { kubectl get pod "$1" -o 'jsonpath={.spec.nodeName}'; }
member_on() { kubectl get pods -l app=postgres --field-selector "spec.nodeName=$1" -o 'jsonpath={.items[0].metadata.name}'; }
query_leader() { kubectl exec "$(leading_pod)" -- psql -XAtq -v ON_ERROR_STOP=1 -U postgres -c "$1"; }

# is_whole: all pods are ready, and both standbys vote.
is_whole() {
    ready_nodes 3 || return
    kubectl get pods --no-headers -l 'app notin (job)' >"$work/pods" || return
    ! grep -vE '^\S+ +([0-9])/\1 +Running' "$work/pods" && [ "$(grep -cE '^(etcd|postgres)-' "$work/pods")" = 6 ] &&
        [ "$(members | tee /dev/stderr | grep -c 'Quorum Standby streaming')" = 2 ]
}

# lead_on NODE
lead_on() {
    local pod
    pod=$(member_on "$1")
    [ "$(leading_pod)" != "$pod" ] || return 0
    kubectl exec "$pod" -- gardenctl switchover --candidate "$pod" --force >"$work/last" 2>&1 || die "the switchover fails: $(cat "$work/last")"
    await 120 "$pod on $1 is the leader" is_whole >/dev/null
}

# new_image: another tag of the nodes' image, on all nodes.
new_image() { printf '%s\n' node{1,2,3} | xargs -I % docker exec "$network-%" ctr -n k8s.io images tag --force docker.io/gardenos/postgres:15{,-2} >/dev/null; }

all_run_new_image() {
    [ "$(kubectl get pods -l app=postgres -o 'jsonpath={.items[*].spec.containers[0].image}')" = "$(echo gardenos/postgres:15-2{,,})" ]
}

# replace_node3 PAGE: with an empty disk, as the page says.
replace_node3() {
    power_off node3
    await 120 "node3 is not ready" is_not_ready node3
    typed "$(block "$1" 'Replace a lost server')"
    docker rm -fv "$network-node3" >/dev/null
    forget_free_volumes node3
    create_machine node3
    await 600 "node3 is ready" ready_nodes 3
    new_image
    check_replacement "$1"
}

# check_replacement PAGE
check_replacement() {
    typed "$(block "$1" 'Replace a lost server' 2)"
    [ "$(grep -c 'is healthy' "$work/typed")" = 3 ] || die "etcd does not have three healthy members: $(cat "$work/typed")"
}

has_log() { kubectl logs "$1" | grep -- "$2"; }

# creates_nothing NUMBER...: these members must stay empty. Without a guard, a first start takes about 40 s.
creates_nothing() {
    local n
    for n in "$@"; do await 180 "postgres-$n runs" kubectl exec "postgres-$n" -- true >/dev/null; done
    sleep 45
    for n in "$@"; do
        kubectl exec "postgres-$n" -- test ! -e /var/lib/postgresql/data/pgdata/PG_VERSION || die "postgres-$n has a new database, or does not run"
        has_log "postgres-$n" 'creates no database' >/dev/null || die "postgres-$n does not say why it waits"
    done
    echo "    the members $* have no database after 45 s"
}

# apply_without_prepare DIR: as GitOps does after the namespace was deleted.
apply_without_prepare() {
    typed "kubectl delete namespace $namespace; kubectl create namespace $namespace; kubectl apply -k $1"
    creates_nothing 1 2 3
}

# forget_data: as if all servers were lost.
forget_data() {
    kubectl delete namespace "$namespace" --ignore-not-found >/dev/null 2>&1
    await 60 "the volumes are released" released_all >/dev/null
    kubectl get pv --no-headers | awk '$5 == "Released" {print $1}' | xargs -r docker exec "$network-admin" kubectl delete pv >/dev/null
}
released_all() { ! kubectl get pv --no-headers | grep -w Bound; }
