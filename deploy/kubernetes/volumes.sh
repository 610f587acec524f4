# shellcheck shell=bash
# Which volumes have the database, and whether a new one may be created. Sourced by lib.sh.
# shellcheck disable=SC2154 # namespace is set by the script

# volumes: prints NAME CLAIM PHASE NODE for each volume that has belonged to the namespace. NODE is empty unless it is local.
volumes() {
    query '{{range .items}}{{if .spec.claimRef}}{{.spec.claimRef.namespace}} {{.metadata.name}} {{.spec.claimRef.name}} {{.status.phase}}
        {{- with .spec.nodeAffinity}}{{range .required.nodeSelectorTerms}}{{range .matchExpressions}}
        {{- if eq .key "kubernetes.io/hostname"}} {{index .values 0}}{{end}}{{end}}{{end}}{{end}}{{"\n"}}{{end}}{{end}}' persistentvolumes |
        awk -v namespace="$namespace" '$1 == namespace && $3 ~ /^data-(etcd|postgres)-[123]$/ {print $2, $3, $4, $5}'
}

# contents POD: prints what its volume has: data, empty, or unknown if the pod cannot tell. The permission to create the
# database counts as data.
contents() {
    local volume=/var/lib/etcd found
    [[ $1 == etcd-* ]] || volume=/var/lib/postgresql/data
    found=$(in_pod "$1" find $volume -name lost+found -prune -o '(' -name PG_VERSION -o -name may-create -o -name '*.wal' ')' -print -quit 2>/dev/null) ||
        { echo unknown && return; }
    if [ -n "$found" ]; then echo data; else echo empty; fi
}

# claimed yes|no: of the lines of `volumes`, prints the unbound ones whose claim has, or has not, another volume.
claimed() { awk -v wanted="$1" '$3 == "Bound" {bound[$2]; next} NF {line[NR] = $0; claim[NR] = $2} END {for (n in line) if ((claim[n] in bound) == (wanted == "yes")) print line[n]}'; }

# find_data: sets `data`, and changes nothing.
#
#   present   a member has data, or may have some
#   released  only the volumes of deleted claims can have data
#   awaited   there is none, and the first start is permitted
#   none      there is none
# shellcheck disable=SC2034 # for the scripts
find_data() {
    local found pod pods states='' replaced=0
    found=$(volumes)
    data=present
    pods=$(ready_members)
    [ -z "$pods" ] || return 0
    mapfile -t pods < <(awk '$2 ~ /postgres/ && $3 == "Bound" {print substr($2, 6)}' <<<"$found")
    for pod in "${pods[@]}"; do
        states+=$(contents "$pod")
        [[ $(claimed yes <<<"$found") != *" data-$pod "* ]] || replaced=$((replaced + 1))
    done
    if [[ $states == *unknown* && $states != *data* && $replaced -eq ${#pods[@]} ]]; then
        die "the members have new volumes beside their earlier ones, as after \`kubectl apply\` without prepare. Repeat this command when their pods run, so that it can check whether the new ones are empty"
    fi
    [[ $states != *data* && $states != *unknown* ]] || return 0
    if [ -n "$(awk '$2 ~ /postgres/ && $3 != "Bound"' <<<"$found")" ]; then
        data=released
    else
        data=$(query awaited secret first-start --ignore-not-found)
        data=${data:-none}
    fi
}

# delete_volumes LINES: those of `volumes`, with their claims and the pods. No member has data at this point.
delete_volumes() {
    local volume claim phase
    [ -n "$1" ] || return 0
    kubectl --namespace "$namespace" delete statefulset etcd postgres --ignore-not-found --cascade=foreground --timeout 5m >/dev/null
    while read -r volume claim phase _; do
        [ "$phase" != Bound ] || kubectl --namespace "$namespace" delete persistentvolumeclaim "$claim" --timeout 5m >/dev/null </dev/null
        kubectl delete persistentvolume "$volume" --timeout 5m >/dev/null </dev/null
    done <<<"$1"
}

# reserve_volumes: the volumes of deleted claims remain, but new claims get empty ones. This reserves each for the next
# claim of its name, and takes an empty one away from a claim that has come first.
reserve_volumes() {
    local found empty='' volume claim phase orphans twice
    found=$(volumes)
    [ "$data" != released ] || while read -r volume claim phase _; do
        if [[ $phase == Bound && $(claimed yes <<<"$found") == *" $claim "* && $(contents "${claim#data-}") == empty ]]; then
            empty+=${empty:+$'\n'}"$volume $claim $phase"
        fi
    done <<<"$found"
    found=$(awk -v empty=" ${empty//$'\n'/ }" '!index(empty, " " $1 " ")' <<<"$found")
    orphans=$(claimed no <<<"$found")
    twice=$(cut -d ' ' -f 2 <<<"$orphans" | sort | uniq -d | paste -sd ' ')
    [ -z "$twice" ] || die "several volumes have belonged to each of $twice. The newer one is not always the right one: after \`kubectl apply\` without prepare, it is empty. Look into their directories, and delete the others from \`kubectl get pv\`"
    while read -r volume _; do
        [ -n "$volume" ] || continue
        kubectl patch persistentvolume "$volume" -p '{"spec": {"claimRef": {"uid": null, "resourceVersion": null}}}' >/dev/null </dev/null
        say "the volume $volume is used again"
    done <<<"$orphans"
    delete_volumes "$empty"
    orphans=$(claimed yes <<<"$found" | cut -d ' ' -f 1 | paste -sd ' ')
    [ -z "$orphans" ] ||
        echo "warning: the cluster does not use its earlier volumes $orphans. They may have data that it lacks: look into them before you delete them" >&2
}

# permit_first_start: see base/start-postgres. These objects are not in the Kustomization, so that no `kubectl apply`
# brings the Secret back. An earlier etcd would make the members wait for its database.
permit_first_start() {
    local found
    found=$(volumes)
    delete_volumes "$found"
    kubectl --namespace "$namespace" apply -f "$manifests/first-start.yaml" >/dev/null
    kubectl --namespace "$namespace" wait secret/first-start --for 'jsonpath={.data.token}' --timeout 1m >/dev/null ||
        die "Kubernetes has put no token into the Secret first-start, which the first member needs"
}
