# Alert rules for Prometheus. Thresholds are for the default settings; change those of lag to your needs.
groups:
- name: garden-agent
  rules:
  - record: garden:removed
    # Prometheus keeps the last list of targets from an agent that is gone. Only the running agents know what is left.
    expr: >-
      up{discovered_by="garden-agent"} and on (scope) garden_target
      unless on (scope, instance) label_replace(garden_target, "instance", "$1", "target", "(.+)")
  - alert: PostgresNoLeader
    # A member whose PostgreSQL is down still reports the role that it had.
    expr: sum by (scope) ((patroni_primary + patroni_standby_leader) * patroni_postgres_running) < 1
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.scope }} has no leader"
      description: "No member runs as the primary. gardenctl explain says why."
      runbook: docs/how-to/alerts.md#postgresnoleader
  - alert: PostgresTwoPrimaries
    expr: sum by (scope) (patroni_primary * patroni_postgres_running) > 1
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.scope }} has more than one primary"
      description: "For some seconds after a failover the old primary's last scrape may still count. If the alert lasts longer, investigate immediately."
      runbook: docs/how-to/alerts.md#postgrestwoprimaries
  - alert: PostgresClusterUnlocked
    # A member that cannot read etcd reports "unlocked", too.
    expr: max by (scope) (patroni_cluster_unlocked and time() - patroni_dcs_last_seen < 30) == 1
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "no member holds the leader lock of {{ $labels.scope }}"
      runbook: docs/how-to/alerts.md#postgresclusterunlocked
  - alert: AgentDown
    expr: up{job="patroni"} == 0 unless garden:removed
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "the agent on {{ $labels.instance }} does not answer"
      runbook: docs/how-to/alerts.md#agentdown
  - alert: AgentNotScraped
    expr: >-
      max by (scope, instance) (label_replace(garden_target{discovered_by="garden-agent", service="patroni"}, "instance", "$1", "target", "(.+)"))
      unless on (scope, instance) up
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Prometheus has not discovered the agent on {{ $labels.instance }}"
      description: "Run gardenctl monitoring again."
      runbook: docs/how-to/alerts.md#agentnotscraped
  - alert: PostgresDown
    expr: patroni_postgres_running == 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "PostgreSQL of {{ $labels.name }} in {{ $labels.scope }} is not running"
      runbook: docs/how-to/alerts.md#postgresdown
  - alert: AgentStandsStill
    expr: garden_agent_published_age_seconds > 30
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "the agent of {{ $labels.name }} has stalled"
      runbook: docs/how-to/alerts.md#agentstandsstill
  - alert: LeaseShort
    # Zero means that the member is not the leader.
    expr: garden_agent_record_lease == 1 and patroni_primary == 1 and patroni_is_paused == 0 and garden_agent_lease_remaining_seconds > 0 < 1.5
    for: 15s
    labels: {severity: warning}
    annotations:
      summary: "the lease of {{ $labels.name }} is renewed late"
      description: "Normally more than three quarters of the lease remain. Check etcd's latency."
      runbook: docs/how-to/alerts.md#leaseshort
  - alert: PrimaryHeldBack
    # A former primary is held back, too, but holds no lease.
    expr: garden_agent_held_back == 1 and garden_agent_lease_remaining_seconds > 0
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.name }} leads but takes no clients"
      description: "WAL recovered after a crash has not reached enough synchronous standbys, or the leader's data is unusable or outdated."
      runbook: docs/how-to/alerts.md#primaryheldback
  - alert: EtcdNotSeen
    expr: time() - patroni_dcs_last_seen > 60
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.name }} has not seen etcd for a minute"
      runbook: docs/how-to/alerts.md#etcdnotseen
  - alert: FailsafeMode
    expr: patroni_failsafe_mode_is_active == 1
    for: 10s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.scope }} runs in failsafe mode without etcd"
      runbook: docs/how-to/alerts.md#failsafemode
  - alert: ReplicaNotStreaming
    # A standby leader may follow an archive on purpose.
    expr: >-
      (patroni_replica == 1 or (patroni_standby_leader == 1 unless patroni_postgres_in_archive_recovery == 1))
      and patroni_postgres_streaming == 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.name }} does not stream"
      runbook: docs/how-to/alerts.md#replicanotstreaming
  - alert: ReplicaLag
    expr: max by (scope) (patroni_xlog_location) - on (scope) group_right () (patroni_xlog_replayed_location > 0) > 268435456
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.name }} is {{ $value | humanize1024 }}B behind"
      runbook: docs/how-to/alerts.md#replicalag
  - alert: NoSynchronousStandby
    # A standby that cannot read etcd does not know whether it is synchronous. CommitsWithoutStandby needs no etcd.
    expr: >-
      max by (scope) (patroni_sync_standby + patroni_quorum_standby) == 0
      and on (scope) (garden_agent_synchronous_mode == 1 and patroni_primary == 1 and patroni_postgres_running == 1)
      unless on (scope) patroni_cluster_unlocked + patroni_replica + patroni_postgres_streaming == 3
      unless on (scope) patroni_cluster_unlocked + patroni_primary == 2
      unless on (scope) garden_agent_single_member == 1
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.scope }} has no synchronous standby"
      runbook: docs/how-to/alerts.md#nosynchronousstandby
  - alert: CommitsWithoutStandby
    expr: garden_agent_commits_without_standby == 1
    for: 15s
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.name }} acknowledges commits without a synchronous standby"
      runbook: docs/how-to/alerts.md#commitswithoutstandby
  - alert: CommitsStayInOneSite
    expr: garden_agent_commits_without_other_site == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "The commits of {{ $labels.name }} do not reach another site"
      runbook: docs/how-to/alerts.md#commitsstayinonesite
  - alert: PostgresStalled
    expr: garden_agent_postgres_stalled == 1
    for: 5s
    labels: {severity: critical}
    annotations:
      summary: "PostgreSQL on {{ $labels.name }} cannot write to its disk, or accepts no new session"
      runbook: docs/how-to/alerts.md#postgresstalled
  - alert: DiskNearlyFull
    expr: garden_agent_disk_nearly_full == 1
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "the disk of PostgreSQL on {{ $labels.name }} is full or nearly full"
      runbook: docs/how-to/alerts.md#disknearlyfull
  - alert: ReplayPaused
    expr: patroni_xlog_paused == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "replay on {{ $labels.name }} is paused"
      runbook: docs/how-to/alerts.md#replaypaused
  - alert: Diverged
    # A member that is about to repair itself needs nobody.
    expr: >-
      garden_agent_rule{rule=~"diverged|stop-record|wait-guardian|data-unreadable|wait-recopy"} == 1
      unless ignoring (rule, cause) garden_agent_failure{cause="reinit-pending"} == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.name }} needs an operator: {{ $labels.rule }}"
      runbook: docs/how-to/alerts.md#diverged
  - alert: TimelineChanged
    # A member whose PostgreSQL is down reports timeline 0.
    expr: max by (scope) (patroni_postgres_timeline) > max by (scope) (max_over_time(patroni_postgres_timeline[1d] offset 10m) > 0)
    labels: {severity: info}
    annotations:
      summary: "{{ $labels.scope }} has changed its primary"
      runbook: docs/how-to/alerts.md#timelinechanged
  - alert: FailoverOften
    # increase() extrapolates, and would turn two failovers into a little more than two.
    expr: round(sum by (scope) (increase(garden_agent_failovers_total[1h]))) > 2
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.scope }} had {{ $value }} failovers within an hour"
      runbook: docs/how-to/alerts.md#failoveroften
  - alert: WatchdogUnusable
    expr: garden_agent_watchdog_failed == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "the watchdog that {{ $labels.name }} must have cannot be used"
      runbook: docs/how-to/alerts.md#watchdogunusable
  - alert: GuardianUnfit
    expr: garden_agent_guardian_unfit == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "the guardian of {{ $labels.name }} has failed its self-test"
      runbook: docs/how-to/alerts.md#guardianunfit
  - alert: PendingRestart
    expr: patroni_pending_restart == 1
    for: 1d
    labels: {severity: info}
    annotations:
      summary: "{{ $labels.name }} waits for a restart of PostgreSQL"
      runbook: docs/how-to/alerts.md#pendingrestart
  - alert: PausedLong
    expr: max by (scope) (patroni_is_paused) == 1
    for: 4h
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.scope }} has been paused for hours: no failover happens"
      runbook: docs/how-to/alerts.md#pausedlong
  - alert: WalArchivingFails
    expr: garden_agent_archiving_failed == 1
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.name }} does not archive its WAL"
      runbook: docs/how-to/alerts.md#walarchivingfails
  - alert: NoFailoverCandidate
    # The leader's forecast counts. A pause has its own alert.
    expr: garden_failover_ready == 0 and garden_agent_lease_remaining_seconds > 0 and patroni_is_paused == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "no member of {{ $labels.scope }} could take over from {{ $labels.name }}"
      runbook: docs/how-to/alerts.md#nofailovercandidate
  - alert: CommitsLost
    expr: garden_lost_commits > 0
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.name }} has discarded {{ $value }} commits that clients may have seen acknowledged"
      runbook: docs/how-to/alerts.md#commitslost
  - alert: RewindAwaitsApproval
    expr: garden_rewind_awaits_approval == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.name }} does not rejoin until an operator approves that it discards commits"
      runbook: docs/how-to/alerts.md#rewindawaitsapproval
  # The leader reports the backups, so these rules drop the member's name and outlast a change of leader.
  - alert: NoRecentBackup
    expr: max by (scope) (garden_backup_finding{finding=~"missing|old"}) == 1
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.scope }} has no backup, or the next one is overdue"
      runbook: docs/how-to/alerts.md#norecentbackup
  - alert: BackupUnproved
    expr: max by (scope) (garden_backup_finding{finding="unproved"}) == 1
    for: 6h
    labels: {severity: warning}
    annotations:
      summary: "no trial restore has proved the backups of {{ $labels.scope }} in time"
      runbook: docs/how-to/alerts.md#backupunproved
  - alert: BackupsFail
    expr: max by (scope, finding) (garden_backup_finding{finding!~"missing|old|unproved|disk"}) == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "the backups of {{ $labels.scope }} need an operator: {{ $labels.finding }}"
      runbook: docs/how-to/alerts.md#backupsfail
  - alert: WalFillsDisk
    expr: garden_backup_disk_full_in_seconds < 6 * 3600
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "WAL that cannot be archived fills the disk of {{ $labels.name }} in {{ $value | humanizeDuration }}"
      runbook: docs/how-to/alerts.md#walfillsdisk
  # Each agent runs doctor every minute, and a result counts for nine at most. So one run alone raises no alert.
  - alert: DoctorFails
    expr: max by (scope, check) (garden_doctor_findings{level="fail"}) > 0
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.scope }} fails the check '{{ $labels.check }}' of gardenctl doctor"
      runbook: docs/how-to/alerts.md#doctorfails
  - alert: DoctorWarns
    expr: max by (scope, check) (garden_doctor_findings{level!="fail"}) > 0
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "the check '{{ $labels.check }}' of gardenctl doctor warns about {{ $labels.scope }}, or is incomplete"
      runbook: docs/how-to/alerts.md#doctorwarns
  - alert: DoctorDoesNotRun
    expr: garden_doctor_age_seconds > 600
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.name }} has not completed the checks of doctor for {{ $value | humanizeDuration }}"
      runbook: docs/how-to/alerts.md#doctordoesnotrun
