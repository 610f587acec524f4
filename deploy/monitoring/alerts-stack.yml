# Alert rules for HAProxy and etcd. They need the rules of alerts.yml.
groups:
# Only targets with the label scope count, because the same Prometheus may scrape other servers of these kinds.
- name: garden-haproxy
  rules:
  - alert: HaproxyDown
    expr: up{job="haproxy", scope!=""} == 0 unless garden:removed
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "HAProxy on {{ $labels.instance }} does not answer"
      runbook: docs/how-to/alerts.md#haproxydown
  - alert: NoWritableServer
    expr: haproxy_backend_active_servers{proxy="current_primary", scope!=""} < 1 unless on (scope, instance) garden:removed
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "HAProxy on {{ $labels.instance }} has no server for writes"
      runbook: docs/how-to/alerts.md#nowritableserver
  - alert: TwoWritableServers
    expr: haproxy_backend_active_servers{proxy="current_primary", scope!=""} > 1
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: "HAProxy on {{ $labels.instance }} sends writes to more than one server"
      runbook: docs/how-to/alerts.md#twowritableservers
  - alert: NoReadServer
    # GardenOS calls the backend replicas.
    expr: >-
      haproxy_backend_active_servers{proxy=~"reads|replicas", scope!=""} < 1
      unless on (scope) garden_agent_single_member == 1
      unless on (scope, instance) garden:removed
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "HAProxy on {{ $labels.instance }} has no standby; the primary takes the reads"
      runbook: docs/how-to/alerts.md#noreadserver
  - alert: ConnectionsNearLimit
    expr: haproxy_frontend_current_sessions{proxy=~"writes|reads", scope!=""} / haproxy_frontend_limit_sessions > 0.85
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "HAProxy on {{ $labels.instance }} has {{ $value | humanizePercentage }} of its connections for {{ $labels.proxy }} in use"
      runbook: docs/how-to/alerts.md#connectionsnearlimit
- name: garden-etcd
  rules:
  - alert: EtcdMemberDown
    expr: up{job="etcd", scope!=""} == 0 unless garden:removed
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "etcd on {{ $labels.instance }} does not answer"
      runbook: docs/how-to/alerts.md#etcdmemberdown
  - alert: EtcdNoLeader
    expr: max by (scope) (etcd_server_has_leader{scope!=""}) == 0
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: "the etcd of {{ $labels.scope }} has no leader"
      runbook: docs/how-to/alerts.md#etcdnoleader
  - alert: EtcdSlowDisk
    expr: histogram_quantile(0.99, sum by (scope, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{scope!=""}[5m]))) > 0.1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "etcd on {{ $labels.instance }} takes {{ $value | humanizeDuration }} to write to its disk"
      runbook: docs/how-to/alerts.md#etcdslowdisk
  - alert: EtcdElections
    expr: max by (scope) (increase(etcd_server_leader_changes_seen_total{scope!=""}[1h])) > 4
    labels: {severity: warning}
    annotations:
      summary: "the etcd of {{ $labels.scope }} changes its leader often"
      runbook: docs/how-to/alerts.md#etcdelections
  - alert: EtcdNearQuota
    expr: etcd_mvcc_db_total_size_in_bytes{scope!=""} / etcd_server_quota_backend_bytes > 0.7
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "etcd on {{ $labels.instance }} is nearly full; a full etcd accepts no writes, so no leader can be elected"
      runbook: docs/how-to/alerts.md#etcdnearquota
