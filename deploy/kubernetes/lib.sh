# shellcheck shell=bash
# What the scripts for Kubernetes share. Sourced after `say` and `die` are defined.
# shellcheck disable=SC2154 # namespace is set by the script

manifests=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd -P)
# shellcheck source=deploy/kubernetes/volumes.sh
source "$manifests/volumes.sh"

# query TEMPLATE ARGUMENT...: `kubectl get` in the namespace, with a Go template.
query() { kubectl --namespace "$namespace" --request-timeout 20s get "${@:2}" -o "go-template=$1"; }

reach_cluster() {
    local said
    command -v kubectl >/dev/null || die "kubectl is missing"
    said=$(query '{{.kind}}' nodes 2>&1) || die "kubectl cannot list the nodes: ${said##*$'\n'}"
}

# check_nodes: a lost node still counts, so that settings can be changed meanwhile.
check_nodes() {
    local version count
    version=$(kubectl get --raw /version | sed -n 's/.*"minor": *"\([0-9]*\).*/\1/p')
    [ "$version" -ge 31 ] || die "the manifests need Kubernetes 1.31 or later, and the cluster has 1.$version"
    # shellcheck disable=SC2016 # variables of the template
    count=$(query '{{range .items}}{{$mark := "x"}}{{range .spec.taints}}{{if ne .effect "PreferNoSchedule"}}
        {{- if ne (printf "%.19s" .key) "node.kubernetes.io/"}}{{$mark = ""}}{{end}}{{end}}{{end}}{{$mark}}{{end}}' nodes)
    [ "${#count}" -ge 3 ] || die "the three members need three nodes without taints, and the cluster has ${#count}"
}

# in_pod POD COMMAND...
in_pod() { kubectl --namespace "$namespace" --request-timeout 20s exec "$1" -- "${@:2}" </dev/null; }

ready_members() {
    # shellcheck disable=SC2016 # a variable of the template
    query '{{range .items}}{{$pod := .metadata.name}}{{range .status.conditions}}
        {{- if and (eq .type "Ready") (eq .status "True")}}{{$pod}}{{"\n"}}{{end}}{{end}}{{end}}' pods -l app=postgres
}

# leader_pod: fails unless there is a running leader.
leader_pod() {
    local pod
    for pod in $(ready_members); do
        ! in_pod "$pod" gardenctl list -f tsv | awk -F '\t' '$4 == "Leader" && $5 == "running" {print $2}' | grep . || return 0
    done
    return 1
}

# namespace_of DIR
namespace_of() { sed -n 's/^namespace: *//p' "$1/kustomization.yaml" | grep . || die "$1/kustomization.yaml has no line 'namespace:'"; }

# private_directory PATH: hidden from other users and from git, with all files that are put there later.
private_directory() {
    mkdir -p "$1"
    chmod 700 "$1"
    echo '*' >"$1/.gitignore"
}

# keep_clients: an update must not lock the applications out.
keep_clients() {
    local open
    open=$(query '{{range .spec.ingress}}{{if not .from}}open{{end}}{{end}}' networkpolicy haproxy --ignore-not-found)
    [ -z "$open" ] || kubectl --namespace "$namespace" apply -f "$manifests/all-clients.yaml" >/dev/null
    open=$(query open networkpolicy all-clients --ignore-not-found)
    [ -z "$open" ] || echo "warning: every pod may still connect, as in version 0.5.0. After \`kubectl apply\`, run" \
        "\`kubectl label namespace NAME client.gardenos/$namespace=true\` for each application, and \`kubectl -n $namespace delete networkpolicy all-clients\`" >&2
}

# create_namespace: after find_data. Without data, it permits the first start, so the caller must have decided on that.
create_namespace() {
    local phase
    phase=$(query '{{.status.phase}}' namespace "$namespace" --ignore-not-found)
    [ "$phase" != Terminating ] || die "the namespace $namespace is still being deleted: wait for that"
    [ "$data" = none ] || reserve_volumes
    [ -n "$phase" ] || kubectl create namespace "$namespace" >/dev/null
    kubectl label namespace "$namespace" --overwrite pod-security.kubernetes.io/enforce=restricted >/dev/null
    [ "$data" != none ] || permit_first_start
    keep_clients
}

# address_prefix WANTED: prints the first three numbers of the Services' addresses. By default, they stay, or else are the
# first of the cluster's range, which Kubernetes assigns last.
address_prefix() {
    local address said prefix=$1
    [[ $prefix =~ ^([0-9]+\.[0-9]+\.[0-9]+)?$ ]] || die "--addresses is '$prefix': expected three numbers such as 10.43.1"
    address=$(query '{{.spec.clusterIP}}' service haproxy --ignore-not-found)
    if [ -n "$address" ]; then
        [ "${prefix:-${address%.*}}" = "${address%.*}" ] || die "the Services already have the addresses ${address%.*}.101 and so on, which cannot change"
        echo "${address%.*}" && return
    fi
    [ -n "$prefix" ] || address=$(namespace=default query '{{.spec.clusterIP}}' service kubernetes)
    prefix=${prefix:-${address%.*}}
    said=$(kubectl --namespace default create service clusterip garden-trial --clusterip "$prefix.120" --tcp 1 --dry-run=server 2>&1) ||
        die "the Services cannot get the addresses $prefix.101 and so on; name others with --addresses: ${said##*Invalid value: }"
    said=$(query '{{range .items}}{{.spec.clusterIP}} {{.metadata.namespace}}/{{.metadata.name}}{{"\n"}}{{end}}' services --all-namespaces |
        awk -v own="^$namespace/" -v ours="^${prefix}[.]1(0[1-3]|1[1-3]|2[0-8]) " '$0 ~ ours && $2 !~ own {taken = $2 " has " $1} END {print taken}')
    [ -z "$said" ] || die "the Service $said: name other addresses with --addresses"
    echo "$prefix"
}

# copy_manifests DIR PREFIX PART...: Kustomize reads only relative paths. PREFIX replaces that of K3s's addresses.
copy_manifests() {
    local part
    for part in "${@:3}"; do
        cp -r "$manifests/$part" "$1"
        sed -i "s/\b10\.43\.0\./$2./g; s|client\.gardenos/garden\b|client.gardenos/$namespace|" "$1/$part"/*.yaml
    done
}

# secret_generators DIR: prints a generator for each directory in DIR/secrets. A change gives the Secret a new name,
# which replaces its pods. Only the passwords change in place, because a reload reads them again.
secret_generators() {
    local secret file
    echo 'secretGenerator:'
    for secret in "$1"/secrets/*; do
        echo "- name: ${secret##*/}"
        [ "${secret##*/}" != passwords ] || echo '  options: {disableNameSuffixHash: true}'
        echo '  files:'
        for file in "$secret"/*; do echo "  - ${file#"$1"/}"; done
    done
}

# replace_directory NEW DIR: only if Kustomize accepts it.
replace_directory() {
    kubectl kustomize "$1" >/dev/null || die "Kustomize refuses the manifests: $2 was not changed"
    rm -rf "$2"
    mv "$1" "$2"
}
