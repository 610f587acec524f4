# Alert rules for Prometheus. Thresholds are for the default settings; change those of lag to your needs.
groups:
- name: garden-agent
  rules:
  - alert: PostgresNoLeader
    expr: sum by (scope) (patroni_primary + patroni_standby_leader) < 1
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.scope }} has no leader"
      description: "No member runs as the primary. gardenctl explain says why; docs/how-to/troubleshoot.md."
  - alert: PostgresTwoPrimaries
    expr: sum by (scope) (patroni_primary) > 1
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.scope }} has more than one primary"
      description: "For some seconds after a failover the old primary's last scrape may still count. Longer: look at once."
  - alert: PostgresClusterUnlocked
    expr: max by (scope) (patroni_cluster_unlocked) == 1
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "nobody holds the leader lock of {{ $labels.scope }}"
  - alert: AgentDown
    expr: up{job="patroni"} == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "the agent on {{ $labels.instance }} does not answer"
  - alert: PostgresDown
    expr: patroni_postgres_running == 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "PostgreSQL of {{ $labels.name }} in {{ $labels.scope }} is not running"
  - alert: AgentStandsStill
    expr: garden_agent_published_age_seconds > 30
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "the agent of {{ $labels.name }} decides nothing any more"
  - alert: LeaseShort
    expr: garden_agent_record_lease == 1 and patroni_primary == 1 and patroni_is_paused == 0 and garden_agent_lease_remaining_seconds < 1.5
    for: 15s
    labels: {severity: warning}
    annotations:
      summary: "the lease of {{ $labels.name }} is renewed late"
      description: "Checks leave it above three quarters of its length. Look at etcd's latency."
  - alert: PrimaryHeldBack
    expr: garden_agent_held_back == 1
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.name }} leads but takes no clients"
      description: "What was recovered is not on enough synchronous standbys, or it can neither renew nor commit."
  - alert: EtcdNotSeen
    expr: time() - patroni_dcs_last_seen > 60
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.name }} has not seen etcd for a minute"
  - alert: FailsafeMode
    expr: patroni_failsafe_mode_is_active == 1
    for: 10s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.scope }} goes on without etcd"
  - alert: ReplicaNotStreaming
    expr: patroni_replica == 1 and patroni_postgres_streaming == 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.name }} does not stream"
  - alert: ReplicaLag
    expr: max by (scope) (patroni_xlog_location) - on (scope) group_right () (patroni_xlog_replayed_location > 0) > 268435456
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.name }} is {{ $value | humanize1024 }}B behind"
  - alert: NoSynchronousStandby
    expr: max by (scope) (patroni_sync_standby + patroni_quorum_standby) == 0 and on (scope) max_over_time(max by (scope) (patroni_sync_standby + patroni_quorum_standby)[1d:5m]) > 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.scope }} has lost its last synchronous standby"
  - alert: CommitsWithoutStandby
    expr: garden_agent_commits_without_standby == 1
    for: 15s
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.name }} acknowledges commits without a synchronous standby"
  - alert: PostgresStalled
    expr: garden_agent_postgres_stalled == 1
    for: 5s
    labels: {severity: critical}
    annotations:
      summary: "PostgreSQL on {{ $labels.name }} cannot write to its disk, or accepts no new session"
  - alert: DiskNearlyFull
    expr: garden_agent_disk_nearly_full == 1
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "the disk of PostgreSQL on {{ $labels.name }} is full or nearly full"
  - alert: ReplayPaused
    expr: patroni_xlog_paused == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "replay on {{ $labels.name }} is paused"
  - alert: Diverged
    expr: garden_agent_rule{rule=~"diverged|stop-record|wait-guardian|data-unreadable|wait-recopy"} == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.name }} needs an operator: {{ $labels.rule }}"
  - alert: TimelineChanged
    expr: changes(max by (scope) (patroni_postgres_timeline)[10m:15s]) > 0
    labels: {severity: info}
    annotations:
      summary: "{{ $labels.scope }} has changed its primary"
  - alert: FailoverOften
    expr: changes(max by (scope) (patroni_postgres_timeline)[1h:15s]) > 2
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.scope }} changed its primary {{ $value }} times within an hour"
  - alert: WatchdogUnusable
    expr: garden_agent_watchdog_failed == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "the watchdog that {{ $labels.name }} must have cannot be used"
  - alert: PendingRestart
    expr: patroni_pending_restart == 1
    for: 1d
    labels: {severity: info}
    annotations:
      summary: "{{ $labels.name }} waits for a restart of PostgreSQL"
  - alert: PausedLong
    expr: max by (scope) (patroni_is_paused) == 1
    for: 4h
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.scope }} has been paused for hours: no failover happens"
