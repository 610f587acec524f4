# shellcheck shell=bash
# A step of deploy/gardenos-prod/test: the profile monitoring, without Grafana, which Debian does not have. Sourced.
# shellcheck disable=SC2154 # project, work and stack are set by the test

prometheus_says() { /usr/bin/python3 "$stack/tests/monitoring.py" "$@"; }
has_alert() { [[ " $(prometheus_says alerts) " == *" $1 "* ]]; }
lacks_alerts() { local names && names=$(prometheus_says alerts) && [[ ! $names =~ $1 ]]; }

monitoring() {
    local target profiles name standby services=(prometheus postgres-exporter-{1,2,3})
    base_image trixie
    for target in prometheus exporter; do
        docker build -q --target "$target" -t "gardenos/test-monitoring:$target" "$stack/tests/monitoring" >/dev/null
    done
    profiles=$(secret COMPOSE_PROFILES)
    set_to PROMETHEUS_IMAGE gardenos/test-monitoring:prometheus
    set_to POSTGRES_EXPORTER_IMAGE gardenos/test-monitoring:exporter
    settings_are "COMPOSE_PROFILES=$profiles,monitoring,gateway"
    quietly compose up -d --no-deps gateway "${services[@]}"
    wait_for 120 "all targets are up" prometheus_says targets
    wait_for 120 "a healthy stack has no alert" lacks_alerts .
    edit_config --set 'ignore_slots=[{"name": "unread"}]'
    sql 5000 "select pg_create_physical_replication_slot('unread', true)" >/dev/null
    wait_for 120 "the alert SlotHoldsWal" has_alert SlotHoldsWal
    sql 5000 "select pg_drop_replication_slot('unread')" >/dev/null
    edit_config --set ignore_slots=null
    wait_for 240 "each panel has data" prometheus_says panels "$project"/deploy/monitoring/dashboard{,-stack}.json "$stack/monitoring/dashboard.json"
    standby=$(($(leader) % 3 + 1))
    docker stop "gardenos-postgres-$standby-prod" gardenos-etcd-3-prod >/dev/null
    for name in AgentDown EtcdMemberDown PostgresExporterDown; do wait_for 120 "the alert $name" has_alert "$name"; done
    docker start "gardenos-postgres-$standby-prod" gardenos-etcd-3-prod >/dev/null
    wait_for 120 "the cluster is healthy again" whole
    wait_for 120 "these alerts end" lacks_alerts 'AgentDown|EtcdMemberDown|PostgresExporterDown'
    quietly compose rm -sf gateway "${services[@]}"
    settings_are "COMPOSE_PROFILES=$profiles"
}
