# Alert rules for what is around the agents in the production stack: HAProxy, etcd, PostgreSQL's metrics,
# backups. Those for the agents are in alerts.yml.
groups:
- name: gardenos-haproxy
  rules:
  - alert: HaproxyDown
    expr: up{job="haproxy"} == 0
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "HAProxy does not answer: no client reaches the database"
  - alert: NoWritableServer
    expr: sum(haproxy_backend_active_servers{proxy="current_primary"}) < 1
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: "port 5000 reaches no server"
      description: "gardenctl list and gardenctl explain in any node's container say why."
  - alert: TwoWritableServers
    expr: sum(haproxy_backend_active_servers{proxy="current_primary"}) > 1
    for: 5s
    labels: {severity: critical}
    annotations:
      summary: "HAProxy sends writes to more than one server"
  - alert: NoReadServer
    expr: sum(haproxy_backend_active_servers{proxy="replicas"}) < 1
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "port 5001 has no standby; the primary takes the reads"
  - alert: ConnectionsNearLimit
    expr: max by (proxy, server) (haproxy_server_current_sessions / haproxy_server_limit_sessions) > 0.85
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.server }} has {{ $value | humanizePercentage }} of its connections in use"
  - alert: ConnectionsRefused
    expr: sum by (proxy) (increase(haproxy_frontend_denied_connections_total[5m])) > 0
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.proxy }} refuses connections: one address opens too many, or too fast"
- name: gardenos-etcd
  rules:
  - alert: EtcdMemberDown
    expr: up{job="etcd"} == 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} is down"
      description: "etcd tolerates the loss of one of three servers; after two, no leader can be elected. See scripts/replace-etcd-member."
  - alert: EtcdNoLeader
    expr: max(etcd_server_has_leader) == 0
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: "etcd has no leader"
  - alert: EtcdSlowDisk
    expr: histogram_quantile(0.99, sum by (instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} to write to its disk"
      description: "etcd shares the disk with PostgreSQL; move etcd's volume to a separate disk."
  - alert: EtcdElections
    expr: increase(etcd_server_leader_changes_seen_total[1h]) > 4
    labels: {severity: warning}
    annotations:
      summary: "etcd changes its leader often"
  - alert: EtcdNearQuota
    expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.7
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} is nearly full; a full etcd accepts no writes, so no leader can be elected"
- name: gardenos-postgres
  rules:
  - alert: PostgresExporterDown
    expr: up{job="postgres"} == 0 or pg_up == 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "no PostgreSQL metrics from {{ $labels.instance }}"
  - alert: PostgresConnectionsNearLimit
    expr: sum by (instance) (pg_stat_activity_count) / on (instance) pg_settings_max_connections > 0.85
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of max_connections in use"
  - alert: SlotHoldsWal
    expr: pg_replication_slot_slot_is_active == 0
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: "no consumer reads the slot {{ $labels.slot_name }} on {{ $labels.instance }}"
      description: "The slot retains WAL up to max_slot_wal_keep_size, and is then invalidated."
  - alert: ArchiveFails
    expr: increase(pg_stat_archiver_failed_count[15m]) > 0 and on (instance) increase(pg_stat_archiver_archived_count[15m]) == 0
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: "WAL of {{ $labels.instance }} does not reach the backup repository"
      description: "Point-in-time recovery ends at the last archived file, and the disk fills up. Run scripts/backup check."
