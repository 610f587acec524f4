# Alert rules for what only this stack has: HAProxy's limits for each server and address, and PostgreSQL's exporter.
# The rules for the agents, HAProxy and etcd are in deploy/monitoring.
# The stack has no Alertmanager, so they appear only on Prometheus' page: see docs/gardenos/recover.md.
groups:
- name: gardenos-haproxy
  rules:
  - alert: ServerConnectionsNearLimit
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
    # Nobody reads the copies on a standby.
    expr: pg_replication_slot_slot_is_active == 0 and on (instance) pg_replication_is_replica == 0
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
