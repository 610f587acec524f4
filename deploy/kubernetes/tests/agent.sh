# shellcheck shell=bash
# Steps of deploy/kubernetes/test: docs/how-to/kubernetes.md, as it is written. Sourced.
# shellcheck disable=SC2154 # work and network are set by the test

agent_page=how-to/kubernetes.md

# start_application NAME [NODE]: in another namespace, with the Secret of the page. It prints each acknowledged row, and the time.
start_application() {
    application=application-$1
    on admin sh -c "cat >/tmp/pod.yaml <<'END'
apiVersion: v1
kind: Pod
metadata: {name: $application, namespace: shop}
spec:
  nodeName: ${2:-node1}
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  volumes: [{name: ca, secret: {secretName: orders-database, items: [{key: ca.crt, path: ca.crt}]}}]
  containers:
  - name: writer
    image: gardenos/postgres:15
    imagePullPolicy: Never
    envFrom: [{secretRef: {name: orders-database}}]
    env: [{name: PGCONNECT_TIMEOUT, value: '2'}]
    volumeMounts: [{name: ca, mountPath: /etc/garden}]
    command:
    - bash
    - -c
    - |
      until psql -Xq \"\$DATABASE_URL\" -c 'create table if not exists ledger(n bigint primary key)' 2>/dev/null; do sleep 1; done
      while sleep 0.2; do
        n=\$(date +%s%3N)
        psql -Xq -c \"insert into ledger values (\$n)\" 2>/dev/null && echo \$n \$(date +%s%3N)
      done
END
        kubectl create -f /tmp/pod.yaml" >/dev/null
    await 60 "the application writes" application_writes >/dev/null
}

application_log() { on admin kubectl --namespace shop logs "$application" "$@"; }
application_writes() { [ "$(application_log --tail 1 | cut -d ' ' -f 2)" -gt $(($(date +%s%3N) - 2000)) ]; }
query_orders() { kubectl exec "$(leading_pod)" -- psql -XAtq -v ON_ERROR_STOP=1 -U postgres -d orders -c "$1"; }

# stop_application: sets `pause` to the longest time between two acknowledgements, and `lost` to the number of missing rows.
stop_application() {
    await 120 "the application writes" application_writes >/dev/null
    application_log >"$work/acknowledged"
    on admin kubectl --namespace shop delete pod "$application" >/dev/null
    query_orders 'select n from ledger' | sort >"$work/present"
    lost=$(cut -d ' ' -f 1 "$work/acknowledged" | sort | comm -23 - "$work/present" | wc -l)
    pause=$(awk 'NR > 1 && $2 - last > most {most = $2 - last} {last = $2} END {printf "%.1f", most / 1000}' "$work/acknowledged")
    echo "    $(wc -l <"$work/acknowledged") rows acknowledged, $lost lost, longest pause $pause s"
}

finish_application() {
    await 240 "the cluster is whole" is_whole
    stop_application
    [ "$lost" = 0 ] || die "acknowledged rows are missing"
}

# shellcheck disable=SC2016 # variables of the template
admitted_namespaces() { on admin kubectl get namespaces -o name -l "$(kubectl get networkpolicy haproxy -o 'go-template={{range $key, $value :=
    (index (index .spec.ingress 0).from 0).namespaceSelector.matchLabels}}{{$key}}={{$value}}{{end}}')"; }

add_application() {
    on admin kubectl delete namespace shop --ignore-not-found >/dev/null
    typed "kubectl create namespace shop; $(block $agent_page '3. Connect')"
}

has_client_path() { [[ $(kubectl exec postgres-1 -- gardenctl doctor --format tsv) == *$'client path\tOK'* ]]; }

start_as_the_page_says() {
    typed "$(block $agent_page '2. Start')"
    await 120 "the cluster is whole" is_whole
}

# The manifests of version 0.5.0, with today's images.
agent_upgrade() {
    namespace=garden
    forget_data
    rm -rf "$work"/clone/{my-garden,earlier}
    mkdir "$work/clone/earlier"
    git -C "$project" archive 46bd2a10 deploy/{kubernetes,lib,haproxy,systemd} | tar -C "$work/clone/earlier" -x
    typed "earlier/$(block $agent_page '2. Start')"
    await 120 "the cluster is whole" is_whole
    add_application
    start_application upgrade
    start_as_the_page_says
    grep -q 'every pod may still connect' "$work/typed" || die "prepare does not say that all clients are admitted"
    typed 'kubectl -n garden rollout status statefulset/etcd --timeout 10m; kubectl -n garden get networkpolicy all-clients'
    finish_application
    typed 'kubectl -n garden delete networkpolicy all-clients; deploy/kubernetes/prepare my-garden; ! kubectl -n garden get networkpolicy all-clients'
}

agent_start() {
    namespace=garden
    forget_data
    rm -rf "$work/clone/my-garden"
    typed 'deploy/kubernetes/prepare my-garden'
    start_as_the_page_says
    typed "$(block $agent_page '2. Start' 2)"
    grep -E '^[|] (WARN|SKIP)' "$work/typed" | tr -s ' ' || true
    await 150 "the members log in through HAProxy" has_client_path
    on admin deploy/kubernetes/prepare my-garden >/dev/null
    ! on admin kubectl diff -k my-garden | grep . || die "a second run changes the manifests"
    [ -z "$(kubectl get secret first-start --ignore-not-found)" ] || die "a second database is still permitted"
    # shellcheck disable=SC2016 # for that shell
    typed 'for n in 1 2 3; do kubectl -n garden exec postgres-$n -- test ! -e /var/lib/postgresql/data/may-create; done'
    refuses 'passwords/replicator is missing' 'rm -rf /tmp/copy; cp -a my-garden /tmp/copy; rm /tmp/copy/passwords/replicator; deploy/kubernetes/prepare /tmp/copy'
    refuses 'openssl x509 failed' 'rm -rf /tmp/copy; cp -a my-garden /tmp/copy; echo damaged >/tmp/copy/certs/ca.key; deploy/kubernetes/prepare --renew /tmp/copy'
    typed 'cmp {my-garden,/tmp/copy}/certs/etcd-1/etcd.key'
    refuses 'is not the key of' 'cp my-garden/certs/etcd-2/etcd.key /tmp/copy/certs/etcd-1; deploy/kubernetes/prepare /tmp/copy'
    refuses 'volumes that may have data' 'deploy/kubernetes/prepare --new my-garden'
    ! on node1 curl -sSkm 5 https://10.43.0.101:2379/health 2>/dev/null || die "etcd accepts a client without a certificate"
    check_applications
    check_scaling
}

check_applications() {
    local add='deploy/kubernetes/add-application my-garden'
    add_application
    [ "$(admitted_namespaces)" = namespace/shop ] || die "HAProxy admits: $(admitted_namespaces)"
    start_application first
    typed "$add orders default; $add user shop; $add other_one shop"
    finish_application
    query_leader 'create role by_hand login'
    refuses 'belongs to an administrator' "$add postgres shop"
    refuses 'belongs to an administrator' "$add replicator shop"
    refuses 'write its password into' "$add by_hand shop"
    refuses 'cannot name a database' "$add 'a; drop' shop"
    refuses 'namespace is needed first' "$add orders nowhere"
    # shellcheck disable=SC2016 # for that shell
    refuses 'permission denied for database' 'kubectl -n garden exec postgres-1 -- env "PGPASSWORD=$(cat my-garden/applications/other_one)" psql -h haproxy -p 5000 -U other_one orders'
}

may_evict_one() { [ "$(kubectl get pdb postgres -o 'jsonpath={.status.expectedPods} {.status.disruptionsAllowed}')" = '5 1' ]; }

check_scaling() {
    kubectl scale statefulset postgres --replicas 5 >/dev/null
    await 60 "five replicas still allow a drain" may_evict_one
    kubectl scale statefulset postgres --replicas 3 >/dev/null
    kubectl delete pvc data-postgres-{4,5} >/dev/null
    refuses 'number of members is fixed' 'kubectl -n garden exec postgres-1 -- env PATRONI_NAME=postgres-4 bash /start/start-postgres'
    refuses 'number of members is fixed' 'kubectl -n garden exec etcd-1 -- env ETCD_NAME=etcd-4 bash /scripts/start-etcd'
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

    start_application replacement
    refuses 'node3 is still ready' "$(block $agent_page 'Replace a lost server')"
    replace_node3 $agent_page
    finish_application
}

agent_passwords() {
    namespace=garden
    start_application passwords
    on admin sh -c 'cd my-garden/passwords; openssl rand -hex 20 >replicator; openssl rand -hex 20 >restapi'
    typed "$(block $agent_page 'Change a password')"
    await 180 "the pods have the new passwords" pods_have_passwords
    query_leader "alter role replicator password '$(cat "$work/clone/my-garden/passwords/replicator")'"
    refuses 'status code=401' 'kubectl -n garden exec postgres-1 -- gardenctl reload garden --force'
    typed "$(block $agent_page 'Change a password' 2)"
    lead_on node2
    lead_on node3
    finish_application
}

pods_have_passwords() {
    local n
    for n in 1 2 3; do
        kubectl exec "postgres-$n" -- cat /etc/gardenos/passwords/{replicator,restapi} | cmp - <(cat "$work"/clone/my-garden/passwords/{replicator,restapi}) || return
    done
}

agent_failovers() {
    local run leader node
    namespace=garden
    for run in 1 2 3 4 5; do
        leader=$(leading_pod) node=$(node_of "$leader")
        start_application "failover-$run" "node$((${node#node} % 3 + 1))"
        power_off "$node"
        sleep 3
        await 120 "the application writes" application_writes >/dev/null
        power_on "$node"
        finish_application
        [ "$(leading_pod)" != "$leader" ] || die "there was no failover"
        report_pause "run $run: after the loss of $node, writes stalled" "$pause" 15
    done
}

# evict_below NODE SHARE
evict_below() { on "$1" sh -c "sed -i 's/^evictionHard: .*/evictionHard: {nodefs.available: $2}/' /run/kubelet.yaml; kill \$(cat /run/kubelet.pid)"; }
is_evicted() { [ "$(on admin kubectl --namespace shop get pod "$1" -o 'jsonpath={.status.reason}')" = Evicted ]; }
pods_on() { kubectl get pods --field-selector "spec.nodeName=$1,status.phase=Running" -o 'jsonpath={.items[*].metadata.uid}'; }
has_pressure() { [ "$(kubectl get node "$1" -o 'jsonpath={.spec.taints[*].key}')" = "$2" ]; }

# pin_images NODE: K3s pins ours. Here, the kubelet deletes those that no container uses.
pin_images() {
    on admin kubectl run pin --image gardenos/test-pause:1 --overrides '{"spec": {"nodeName": "'"$1"'", "priorityClassName": "system-cluster-critical",
        "terminationGracePeriodSeconds": 0, "containers": [{"name": "pause", "image": "gardenos/test-pause:1"},
        {"name": "postgres", "image": "gardenos/postgres:15", "command": ["sleep", "infinity"]}]}}' >/dev/null
}

# The kubelet is told that the disk is nearly full.
agent_full_disk() {
    local before member
    namespace=garden
    lead_on node2
    before=$(pods_on node2)
    pin_images node2
    start_application evicted node2
    start_application full-disk
    evict_below node2 99%
    await 180 "an ordinary pod is evicted" is_evicted application-evicted
    # The kubelet evicts one pod every ten seconds.
    sleep 35
    [ "$(pods_on node2)" = "$before" ] || die "a pod of the database was evicted"
    has_pressure node2 node.kubernetes.io/disk-pressure || die "node2 has no full disk"
    member=$(member_on node2)
    kubectl delete pod "$member" >/dev/null
    finish_application
    evict_below node2 0%
    await 120 "the disk has room" has_pressure node2 ''
    on admin kubectl --namespace shop delete pod application-evicted >/dev/null
    on admin kubectl delete pod pin >/dev/null
    [ ! -e "$work/shared/images/services.tar" ] || on node2 ctr -n k8s.io images import /shared/images/services.tar >/dev/null
}

# cannot_mount NODE...
cannot_mount() {
    local node
    ready_nodes 3 || return
    for node in "$@"; do
        [ "$(kubectl get events --field-selector reason=FailedMount -o "jsonpath={range .items[?(@.source.host=='$node')]}{.message}{'\n'}{end}" |
            grep -F 'does not exist' | grep -Ff <(kubectl get pv -l "node=$node" -o 'jsonpath={range .items[*]}"{.metadata.name}"{"\n"}{end}' | grep .) | sort -u | wc -l)" -ge 2 ] || return
    done
}

agent_reinstallation() {
    namespace=garden
    lead_on node3
    start_application reinstallation
    power_off node3
    reinstall node3
    await 240 "node3 is back without its volumes" cannot_mount node3
    typed "$(block $agent_page 'Replace a lost server')"
    check_replacement $agent_page
    finish_application
}

# The survivor is a standby, and must take writes before a new server is there.
agent_two_lost() {
    local command
    namespace=garden command=$(block $agent_page 'Two servers are lost')
    lead_on node3
    start_application two-lost
    power_off node2 node3
    await 120 "two nodes are not ready" ready_nodes 1
    await 120 "no member is ready" no_member_is_ready
    refuses 'name both' 'deploy/kubernetes/forget-node garden node3'
    refuses 'name both' 'deploy/kubernetes/forget-node garden node3 nod2'
    refuses 'may lack the last acknowledged commits' "$command"
    refuses 'nothing was changed' "echo no | $command"
    typed "echo yes | $command"
    stop_application
    start_application alone
    reinstall node2
    reinstall node3
    await 240 "three nodes are ready" ready_nodes 3
    check_replacement $agent_page
    finish_application
    ! has_log "$(member_on node1)" 'demoted self because DCS' || die "the new members of etcd have stopped the primary"
}
no_member_is_ready() { [[ $(kubectl get pods -l app=postgres -o 'jsonpath={.items[*].status.conditions[?(@.type=="Ready")].status}') != *True* ]]; }

# Two nodes return with empty volumes while the leader, which has the only copy, is down.
agent_two_empty() {
    local node empty
    namespace=garden
    lead_on node1
    empty=("$(member_on node2)" "$(member_on node3)")
    start_application two-empty
    application_log >"$work/acknowledged"
    on admin kubectl --namespace shop delete pod "$application" >/dev/null
    power_off node{1,2,3}
    for node in node2 node3; do on_disk $node 'find /var/volumes -mindepth 2 -delete'; done
    power_on node2 node3
    creates_nothing "${empty[@]#postgres-}"
    power_on node1
    await 180 "the member with the data runs" kubectl exec "$(member_on node1)" -- true
    typed "echo yes | $(block $agent_page 'Two servers are lost')"
    check_replacement $agent_page
    await 120 "the cluster is whole" is_whole
    [ "$(query_orders "select count(*) from ledger where n in ($(cut -d ' ' -f 1 "$work/acknowledged" | paste -sd ,))")" = "$(wc -l <"$work/acknowledged")" ] ||
        die "acknowledged rows are missing"
}

# has_rows COUNT WHEN
has_rows() {
    [ "$(query_orders 'select count(*) from ledger')" = "$1" ] || die "rows are missing $2"
    echo "    all $1 rows are there $2"
}

# lose_volumes etcd|postgres [COMMAND]: the command runs before the manifests are applied again.
lose_volumes() {
    typed "kubectl -n garden delete statefulset $1 --cascade=foreground; kubectl -n garden delete pvc -l app=$1"
    kubectl get pv --no-headers | awk -v claim="data-$1" '$6 ~ claim {print $1}' | xargs docker exec "$network-admin" kubectl delete pv >/dev/null
    typed "${2:-true}; kubectl apply -k my-garden"
}

agent_deletion() {
    local rows
    namespace=garden
    rows=$(query_orders 'select count(*) from ledger')
    typed 'kubectl delete -k my-garden; kubectl delete namespace garden; kubectl create namespace garden'
    start_as_the_page_says
    has_rows "$rows" "after the namespace was deleted"

    apply_without_prepare my-garden
    refuses 'volumes that may have data' 'deploy/kubernetes/prepare --new my-garden'
    start_as_the_page_says
    has_rows "$rows" "after a late prepare"

    say "only etcd's volumes are lost"
    lose_volumes etcd
    await 120 "etcd-1 waits" has_log etcd-1 'waits for the other members' >/dev/null
    typed "$(block $agent_page 'Lost data')"
    await 240 "the cluster is whole" is_whole
    has_rows "$rows" "with a new etcd"

    say "only the members' volumes are lost"
    # Without its keys, etcd does not show that there has been a database.
    lose_volumes postgres 'kubectl -n garden exec etcd-1 -- etcdctl --endpoints https://etcd-1:2379 del --prefix /service/'
    creates_nothing 1 2 3
    refuses 'has been used before' 'deploy/kubernetes/prepare my-garden'
    typed "$(block $agent_page 'Lost data' 2)"
    await 120 "the cluster is whole" is_whole
    forget_data
    refuses 'has been used before' 'deploy/kubernetes/prepare my-garden'
}
