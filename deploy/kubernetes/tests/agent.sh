# shellcheck shell=bash
# Steps of deploy/kubernetes/test: docs/how-to/kubernetes.md, as it is written. Sourced.
# shellcheck disable=SC2154 # work and network are set by the test

agent_page=how-to/kubernetes.md

# An application in another namespace, on node1. It prints the number of each acknowledged row.
start_application() {
    local password
    password=$(cat "$work/clone/my-garden/passwords/postgres")
    query_leader 'set client_min_messages = warning; create table if not exists ledger(n bigint primary key)'
    # shellcheck disable=SC2016 # for the shell in the pod
    on admin kubectl run "application-$1" --image gardenos/postgres:15 --image-pull-policy Never --restart Never \
        --overrides '{"spec": {"nodeName": "node1", "terminationGracePeriodSeconds": 1}}' --env "PGPASSWORD=$password" \
        --env "CA=$(cat "$work/clone/my-garden/certs/ca.crt")" --command -- bash -c 'echo "$CA" >/tmp/ca.crt
            while sleep 0.2; do
                n=$(date +%s%3N)
                psql -Xq "host=haproxy.garden.svc port=5000 user=postgres sslmode=verify-full sslrootcert=/tmp/ca.crt connect_timeout=2" \
                    -c "insert into ledger values ($n)" 2>/dev/null && echo "$n"
            done' >/dev/null
    application=application-$1
    await 60 "the application writes" application_writes >/dev/null
}

application_writes() { [ "$(on admin kubectl logs "$application" --tail 1)" -gt $(($(date +%s%3N) - 2000)) ]; }

finish_application() {
    local lost
    await 120 "the cluster is whole" is_whole
    await 60 "the application writes" application_writes >/dev/null
    on admin kubectl logs "$application" >"$work/acknowledged"
    on admin kubectl delete pod "$application" >/dev/null
    query_leader 'select n from ledger' | sort >"$work/present"
    lost=$(sort "$work/acknowledged" | comm -23 - "$work/present" | wc -l)
    awk -v lost="$lost" 'NR > 1 && $1 - last > most {most = $1 - last} {last = $1}
        END {printf "    %d rows acknowledged, %d lost, longest pause %.1f s\n", NR, lost, most / 1000}' "$work/acknowledged"
    [ "$lost" = 0 ] || die "acknowledged rows are missing"
}

agent_start() {
    namespace=garden
    typed "$(block $agent_page '2. Start')"
    await 120 "the cluster is whole" is_whole
    typed "$(block $agent_page '2. Start' 2)"
    grep -E '^[|] (WARN|SKIP)' "$work/typed" | tr -s ' ' || true
    on admin deploy/kubernetes/prepare my-garden >/dev/null
    ! on admin kubectl diff -k my-garden | grep . || die "a second run changes the manifests"
    refuses 'passwords/replicator is missing' 'cp -a my-garden /tmp/copy; rm /tmp/copy/passwords/replicator; deploy/kubernetes/prepare /tmp/copy'
    ! on node1 curl -sSkm 5 https://10.43.0.101:2379/health 2>/dev/null || die "etcd accepts a client without a certificate"
}

agent_operations() {
    namespace=garden
    lead_on node3
    start_application drain
    typed "$(block $agent_page 'Reboot a server')"
    typed "$(block $agent_page 'Reboot a server' 2)"
    finish_application

    start_application update
    new_image
    typed "$(block $agent_page 'Update')"
    all_run_new_image || die "a member still has the old image"
    finish_application

    start_application passwords
    on admin sh -c 'openssl rand -hex 20 >my-garden/passwords/replicator'
    typed "$(block $agent_page 'Change a password')"
    await 180 "the pods have the new password" pods_have_password
    query_leader "alter role replicator password '$(cat "$work/clone/my-garden/passwords/replicator")'"
    typed "$(block $agent_page 'Change a password' 2)"
    lead_on node2
    lead_on node3
    finish_application

    start_application replacement
    refuses 'node3 is still ready' "$(block $agent_page 'Replace a lost server')"
    replace_node3 $agent_page
    finish_application
}

pods_have_password() {
    local n
    for n in 1 2 3; do
        kubectl exec "postgres-$n" -- cat /etc/gardenos/passwords/replicator | cmp - "$work/clone/my-garden/passwords/replicator" || return
    done
}

agent_deletion() {
    local rows
    namespace=garden
    rows=$(query_leader 'select count(*) from ledger')
    typed 'kubectl delete -k my-garden; kubectl delete namespace garden; kubectl create namespace garden'
    typed "$(block $agent_page '2. Start')"
    await 120 "the cluster is whole" is_whole
    [ "$(query_leader 'select count(*) from ledger')" = "$rows" ] || die "deleting the manifests and the namespace has deleted data"
    echo "    all $rows rows are there after the namespace was deleted"
    forget_data
}
