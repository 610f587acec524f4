# Tests of the alert rules: promtool test rules deploy/monitoring/alerts-test.yml
# Each check lists all alerts that fire, so it also shows that the others are quiet. A sample is 15 s unless a case says
# otherwise; "1x40" is the value 1 for ten minutes, and "_" is a failed scrape.
rule_files: [alerts.yml, alerts-stack.yml]
evaluation_interval: 15s
tests:
- name: a healthy cluster
  interval: 15s
  input_series:
  - {series: 'patroni_primary{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_standby_leader{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_sync_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="a"}', values: 0+15x80}
  - {series: 'garden_agent_synchronous_mode{scope="demo",name="a"}', values: 1x80}
  - {series: 'up{job="patroni",instance="a:8008"}', values: 1x80}
  - {series: 'patroni_is_paused{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_xlog_location{scope="demo",name="a"}', values: 900000000+1000x80}
  - {series: 'patroni_xlog_replayed_location{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_postgres_timeline{scope="demo",name="a"}', values: 3x80}
  - {series: 'patroni_failsafe_mode_is_active{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_pending_restart{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_record_lease{scope="demo",name="a"}', values: 1x80}
  - {series: 'garden_agent_lease_remaining_seconds{scope="demo",name="a"}', values: 4x80}
  - {series: 'garden_agent_held_back{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_published_age_seconds{scope="demo",name="a"}', values: 1x80}
  - {series: 'garden_agent_commits_without_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_postgres_stalled{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_disk_nearly_full{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_watchdog_failed{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_guardian_unfit{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_archiving_failed{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_failovers_total{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_failover_ready{scope="demo",name="a"}', values: 1x80}
  - {series: 'garden_lost_commits{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_rewind_awaits_approval{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_rule{scope="demo",name="a",rule="leading"}', values: 1x80}
  - {series: 'patroni_primary{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_standby_leader{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_replica{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_postgres_streaming{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_sync_standby{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="b"}', values: 0+15x80}
  - {series: 'patroni_xlog_replayed_location{scope="demo",name="b"}', values: 899000000+1000x80}
  - {series: 'patroni_xlog_paused{scope="demo",name="b"}', values: 0x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: []

- name: etcd is down, and the leader continues with its quorum
  interval: 15s
  input_series:
  - {series: 'patroni_primary{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_standby_leader{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_sync_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="a"}', values: 0x5 1x74}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="a"}', values: 0+15x4 60x75}
  - {series: 'garden_agent_synchronous_mode{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_failsafe_mode_is_active{scope="demo",name="a"}', values: 0x4 1x75}
  - {series: 'patroni_primary{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_standby_leader{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_replica{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_postgres_streaming{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_sync_standby{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="b"}', values: 1x5 0x74}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="b"}', values: 0x5 1x74}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="b"}', values: 0+15x4 60x75}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 2m
    exp_samples:
    - {labels: '{alertname="FailsafeMode",name="a"}', value: 1}
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="FailsafeMode",name="a"}', value: 1}
    - {labels: '{alertname="EtcdNotSeen",name="a"}', value: 1}
    - {labels: '{alertname="EtcdNotSeen",name="b"}', value: 1}

- name: only the synchronous standby cannot read etcd
  interval: 15s
  input_series:
  - {series: 'patroni_primary{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_standby_leader{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_sync_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="a"}', values: 0+15x80}
  - {series: 'garden_agent_synchronous_mode{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_primary{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_standby_leader{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_replica{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_postgres_streaming{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_sync_standby{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="b"}', values: 1x5 0x74}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="b"}', values: 0x5 1x74}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="b"}', values: 0+15x4 60x75}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="EtcdNotSeen",name="b"}', value: 1}

- name: all servers are down, and two of them were primaries
  interval: 15s
  input_series:
  - {series: 'patroni_primary{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_standby_leader{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_sync_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="a"}', values: 0+15x80}
  - {series: 'garden_agent_synchronous_mode{scope="demo",name="a"}', values: 1x80}
  - {series: 'garden_agent_held_back{scope="demo",name="a"}', values: 1x80}
  - {series: 'garden_agent_lease_remaining_seconds{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_record_lease{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_is_paused{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_failover_ready{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_primary{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_standby_leader{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_sync_standby{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="b"}', values: 0+15x80}
  - {series: 'garden_agent_synchronous_mode{scope="demo",name="b"}', values: 1x80}
  - {series: 'garden_agent_held_back{scope="demo",name="b"}', values: 1x80}
  - {series: 'garden_agent_lease_remaining_seconds{scope="demo",name="b"}', values: 0x80}
  - {series: 'garden_agent_record_lease{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_is_paused{scope="demo",name="b"}', values: 0x80}
  - {series: 'garden_failover_ready{scope="demo",name="b"}', values: 0x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="PostgresNoLeader"}', value: 1}
    - {labels: '{alertname="PostgresClusterUnlocked"}', value: 1}
    - {labels: '{alertname="PostgresDown",name="a"}', value: 1}
    - {labels: '{alertname="PostgresDown",name="b"}', value: 1}

- name: two primaries run
  interval: 15s
  input_series:
  - {series: 'patroni_primary{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_standby_leader{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_primary{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_standby_leader{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="b"}', values: 1x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 1m
    exp_samples:
    - {labels: '{alertname="PostgresTwoPrimaries"}', value: 1}

- name: a failover takes one scrape
  interval: 15s
  input_series:
  - {series: 'patroni_primary{scope="demo",name="a"}', values: 1x4 0x75}
  - {series: 'patroni_standby_leader{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_primary{scope="demo",name="b"}', values: 0x5 1x74}
  - {series: 'patroni_standby_leader{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="b"}', values: 1x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 75s
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 2m
    exp_samples: []

- name: a standby cluster has no primary
  interval: 15s
  input_series:
  - {series: 'patroni_primary{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_standby_leader{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_postgres_running{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_sync_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="a"}', values: 0+15x80}
  - {series: 'garden_agent_synchronous_mode{scope="demo",name="a"}', values: 1x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: []

- name: the synchronous standby is lost, and then synchronous mode is switched off
  interval: 15s
  input_series:
  - {series: 'patroni_primary{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_standby_leader{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_sync_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="a"}', values: 0+15x80}
  - {series: 'garden_agent_synchronous_mode{scope="demo",name="a"}', values: 1x40 0x39}
  - {series: 'garden_agent_commits_without_standby{scope="demo",name="a"}', values: 0x4 1x35 0x39}
  - {series: 'garden_agent_commits_without_other_site{scope="demo",name="a"}', values: 0x4 1x35 0x39}
  - {series: 'patroni_primary{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_standby_leader{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_postgres_running{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_replica{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_postgres_streaming{scope="demo",name="b"}', values: 1x4 0x35 1x39}
  - {series: 'patroni_sync_standby{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_quorum_standby{scope="demo",name="b"}', values: 1x4 0x75}
  - {series: 'patroni_cluster_unlocked{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_dcs_last_seen{scope="demo",name="b"}', values: 0+15x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples:
    - {labels: '{alertname="NoSynchronousStandby"}', value: 1}
    - {labels: '{alertname="CommitsWithoutStandby",name="a"}', value: 1}
    - {labels: '{alertname="CommitsStayInOneSite",name="a"}', value: 1}
    - {labels: '{alertname="ReplicaNotStreaming",name="b"}', value: 1}
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 11m
    exp_samples: []

- name: a single member misses no standby
  interval: 15s
  input_series:
  - {series: 'patroni_primary{scope="demo",name="a"}', values: 1x40}
  - {series: 'patroni_postgres_running{scope="demo",name="a"}', values: 1x40}
  - {series: 'patroni_sync_standby{scope="demo",name="a"}', values: 0x40}
  - {series: 'patroni_quorum_standby{scope="demo",name="a"}', values: 0x40}
  - {series: 'garden_agent_synchronous_mode{scope="demo",name="a"}', values: 1x40}
  - {series: 'garden_agent_single_member{scope="demo",name="a"}', values: 1x20 0x19}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing",alertname="NoSynchronousStandby"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing",alertname="NoSynchronousStandby"})
    eval_time: 9m
    exp_samples:
    - {labels: '{alertname="NoSynchronousStandby"}', value: 1}

- name: a standby leader receives nothing
  interval: 15s
  input_series:
  - {series: 'patroni_standby_leader{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_postgres_streaming{scope="demo",name="a"}', values: 1x4 0x75}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing",alertname="ReplicaNotStreaming"})
    eval_time: 5m
    exp_samples:
    - {labels: '{alertname="ReplicaNotStreaming",name="a"}', value: 1}

- name: the leader is held back, and renews its lease late
  interval: 15s
  input_series:
  - {series: 'patroni_primary{scope="demo",name="a"}', values: 1x80}
  - {series: 'patroni_is_paused{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_record_lease{scope="demo",name="a"}', values: 1x80}
  - {series: 'garden_agent_held_back{scope="demo",name="a"}', values: 1x80}
  - {series: 'garden_agent_lease_remaining_seconds{scope="demo",name="a"}', values: 1.2x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 1m
    exp_samples:
    - {labels: '{alertname="PrimaryHeldBack",name="a"}', value: 1}
    - {labels: '{alertname="LeaseShort",name="a"}', value: 1}

- name: agents are down or stalled
  interval: 15s
  input_series:
  - {series: 'up{job="patroni",instance="a:8008"}', values: 0x80}
  - {series: 'garden_agent_published_age_seconds{scope="demo",name="b"}', values: 0+15x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 30s
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 2m
    exp_samples:
    - {labels: '{alertname="AgentDown"}', value: 1}
    - {labels: '{alertname="AgentStandsStill",name="b"}', value: 1}

- name: machines have trouble
  interval: 15s
  input_series:
  - {series: 'garden_agent_postgres_stalled{scope="demo",name="a"}', values: 1x80}
  - {series: 'garden_agent_disk_nearly_full{scope="demo",name="b"}', values: 1x80}
  - {series: 'garden_agent_watchdog_failed{scope="demo",name="c"}', values: 1x80}
  - {series: 'garden_agent_guardian_unfit{scope="demo",name="c"}', values: 1x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 2m
    exp_samples:
    - {labels: '{alertname="PostgresStalled",name="a"}', value: 1}
    - {labels: '{alertname="DiskNearlyFull",name="b"}', value: 1}
    - {labels: '{alertname="WatchdogUnusable",name="c"}', value: 1}
    - {labels: '{alertname="GuardianUnfit",name="c"}', value: 1}

- name: replay is paused on one standby, and another is down
  interval: 15s
  input_series:
  - {series: 'patroni_xlog_location{scope="demo",name="a"}', values: 900000000x80}
  - {series: 'patroni_xlog_replayed_location{scope="demo",name="a"}', values: 0x80}
  - {series: 'patroni_xlog_location{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_xlog_replayed_location{scope="demo",name="b"}', values: 100000000x80}
  - {series: 'patroni_xlog_paused{scope="demo",name="b"}', values: 1x80}
  - {series: 'patroni_xlog_location{scope="demo",name="c"}', values: 0x80}
  - {series: 'patroni_xlog_replayed_location{scope="demo",name="c"}', values: 0x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 4m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 16m
    exp_samples:
    - {labels: '{alertname="ReplicaLag",name="b"}', value: 1}
    - {labels: '{alertname="ReplayPaused",name="b"}', value: 1}

- name: members need an operator
  interval: 15s
  input_series:
  - {series: 'garden_agent_rule{scope="demo",name="a",rule="diverged"}', values: 1x80}
  - {series: 'garden_agent_rule{scope="demo",name="c",rule="diverged"}', values: 1x80}
  - {series: 'garden_agent_failure{scope="demo",name="c",cause="reinit-pending"}', values: 1x80}
  - {series: 'garden_rewind_awaits_approval{scope="demo",name="b"}', values: 1x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 2m
    exp_samples:
    - {labels: '{alertname="Diverged",name="a"}', value: 1}
    - {labels: '{alertname="RewindAwaitsApproval",name="b"}', value: 1}

- name: commits were discarded, and their record expires
  interval: 15s
  input_series:
  - {series: 'garden_lost_commits{scope="demo",name="a"}', values: 0x4 156x20 0x20}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 1m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 2m
    exp_samples:
    - {labels: '{alertname="CommitsLost",name="a"}', value: 1}
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 8m
    exp_samples: []

- name: archiving fails briefly on one member, and for long on another
  interval: 15s
  input_series:
  - {series: 'garden_agent_archiving_failed{scope="demo",name="a"}', values: 1x8 0x71}
  - {series: 'garden_agent_archiving_failed{scope="demo",name="b"}', values: 1x80}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 2m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 6m
    exp_samples:
    - {labels: '{alertname="WalArchivingFails",name="b"}', value: 1}

- name: no member could take over, and then the cluster is paused
  interval: 15s
  input_series:
  - {series: 'garden_failover_ready{scope="demo",name="a"}', values: 0x80}
  - {series: 'garden_agent_lease_remaining_seconds{scope="demo",name="a"}', values: 4x80}
  - {series: 'patroni_is_paused{scope="demo",name="a"}', values: 0x40 1x39}
  - {series: 'garden_failover_ready{scope="demo",name="b"}', values: 0x80}
  - {series: 'garden_agent_lease_remaining_seconds{scope="demo",name="b"}', values: 0x80}
  - {series: 'patroni_is_paused{scope="demo",name="b"}', values: 0x40 1x39}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 4m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 6m
    exp_samples:
    - {labels: '{alertname="NoFailoverCandidate",name="a"}', value: 1}
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 12m
    exp_samples: []

- name: three switchovers
  interval: 1m
  input_series:
  - {series: 'patroni_postgres_timeline{scope="demo",name="a"}', values: 1x14 2x4 3x4 4x40}
  - {series: 'garden_agent_failovers_total{scope="demo",name="a"}', values: 0x65}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 14m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 26m
    exp_samples:
    - {labels: '{alertname="TimelineChanged"}', value: 1}
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 40m
    exp_samples: []

- name: three failovers, and an agent that restarts
  interval: 1m
  input_series:
  - {series: 'garden_agent_failovers_total{scope="demo",name="a"}', values: 0x14 1x4 _ 0x48 1x10}
  - {series: 'garden_agent_failovers_total{scope="demo",name="b"}', values: 0x29 1x50}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 65m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 72m
    exp_samples:
    - {labels: '{alertname="FailoverOften"}', value: 1}
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 80m
    exp_samples: []

- name: PostgreSQL is restarted on the same timeline
  interval: 1m
  input_series:
  - {series: 'patroni_postgres_timeline{scope="demo",name="a"}', values: 3x14 0x14 3x2 0 3x20}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 16m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 31m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 35m
    exp_samples: []

- name: a pause and a pending restart are forgotten
  interval: 5m
  input_series:
  - {series: 'patroni_is_paused{scope="demo",name="a"}', values: 1x300}
  - {series: 'patroni_pending_restart{scope="demo",name="a"}', values: 1x300}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 3h
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 5h
    exp_samples:
    - {labels: '{alertname="PausedLong"}', value: 1}
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 24h5m
    exp_samples:
    - {labels: '{alertname="PausedLong"}', value: 1}
    - {labels: '{alertname="PendingRestart",name="a"}', value: 1}

- name: a backup is overdue through a change of leader, and the next one is never proved
  interval: 1m
  input_series:
  - {series: 'garden_backup_finding{scope="demo",name="a",finding="old"}', values: 1x30 stale}
  - {series: 'garden_backup_finding{scope="demo",name="b",finding="old"}', values: _x31 1x40 stale}
  - {series: 'garden_backup_finding{scope="demo",name="b",finding="unproved"}', values: _x72 1x400}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 55m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 65m
    exp_samples:
    - {labels: '{alertname="NoRecentBackup"}', value: 1}
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 7h
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 7h20m
    exp_samples:
    - {labels: '{alertname="BackupUnproved"}', value: 1}

- name: the repository is down for all members, and the leader's disk fills
  interval: 1m
  input_series:
  - {series: 'garden_backup_finding{scope="demo",name="a",finding="unusable"}', values: 1x90}
  - {series: 'garden_backup_finding{scope="demo",name="b",finding="unusable"}', values: 1x90}
  - {series: 'garden_backup_finding{scope="demo",name="a",finding="disk"}', values: 1x90}
  - {series: 'garden_backup_disk_full_in_seconds{scope="demo",name="a"}', values: 25200-60x90}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 55m
    exp_samples:
    - {labels: '{alertname="BackupsFail"}', value: 1}
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 65m
    exp_samples:
    - {labels: '{alertname="BackupsFail"}', value: 1}
    - {labels: '{alertname="WalFillsDisk",name="a"}', value: 1}

- name: a host is lost and replaced, and later all hosts are lost
  interval: 1m
  input_series:
  - {series: 'up{scope="demo",job="patroni",instance="a:8008",discovered_by="garden-agent"}', values: 1x19 0x10}
  - {series: 'up{scope="demo",job="patroni",instance="b:8008",discovered_by="garden-agent"}', values: 0x30}
  - {series: 'up{scope="demo",job="etcd",instance="b:2381",discovered_by="garden-agent"}', values: 0x30}
  - {series: 'up{scope="demo",job="haproxy",instance="b:7000",discovered_by="garden-agent"}', values: 0x30}
  - {series: 'garden_target{scope="demo",name="a",job="patroni",instance="a:8008",discovered_by="garden-agent",service="patroni",target="a:8008"}', values: 1x19 stale}
  - {series: 'garden_target{scope="demo",name="a",job="patroni",instance="a:8008",discovered_by="garden-agent",service="patroni",target="b:8008"}', values: 1x9 stale}
  - {series: 'garden_target{scope="demo",name="a",job="patroni",instance="a:8008",discovered_by="garden-agent",service="etcd",target="b:2381"}', values: 1x9 stale}
  - {series: 'garden_target{scope="demo",name="a",job="patroni",instance="a:8008",discovered_by="garden-agent",service="haproxy",target="b:7000"}', values: 1x9 stale}
  - {series: 'up{job="etcd",instance="foreign:2381"}', values: 0x30}
  promql_expr_test:
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples:
    - {labels: '{alertname="AgentDown",instance="b:8008"}', value: 1}
    - {labels: '{alertname="EtcdMemberDown",instance="b:2381"}', value: 1}
    - {labels: '{alertname="HaproxyDown",instance="b:7000"}', value: 1}
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 15m
    exp_samples: []
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 25m
    exp_samples:
    - {labels: '{alertname="AgentDown",instance="a:8008"}', value: 1}
    - {labels: '{alertname="AgentDown",instance="b:8008"}', value: 1}
    - {labels: '{alertname="EtcdMemberDown",instance="b:2381"}', value: 1}
    - {labels: '{alertname="HaproxyDown",instance="b:7000"}', value: 1}

- name: a new member is not discovered, beside a host that is scraped by another name
  interval: 1m
  input_series:
  - {series: 'up{scope="demo",job="patroni",instance="a:8008",discovered_by="garden-agent"}', values: 1x20}
  - {series: 'garden_target{scope="demo",name="a",job="patroni",instance="a:8008",discovered_by="garden-agent",service="patroni",target="a:8008"}', values: 1x20}
  - {series: 'garden_target{scope="demo",name="a",job="patroni",instance="a:8008",discovered_by="garden-agent",service="patroni",target="c:8008"}', values: 1x20}
  - {series: 'garden_target{scope="demo",name="a",job="patroni",instance="a:8008",discovered_by="garden-agent",service="etcd",target="a:2381"}', values: 1x20}
  - {series: 'up{scope="demo",job="patroni",instance="b.example:8008"}', values: 0x20}
  promql_expr_test:
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="AgentDown",instance="b.example:8008"}', value: 1}
    - {labels: '{alertname="AgentNotScraped",instance="c:8008"}', value: 1}

- name: doctor sees a switchover, and then a lasting failure and a warning
  interval: 1m
  input_series:
  - {series: 'garden_doctor_findings{scope="demo",name="a",check="leader",level="fail"}', values: 0 1x7 0x90}
  - {series: 'garden_doctor_findings{scope="demo",name="b",check="leader",level="fail"}', values: 0 0 1 1 0x90}
  - {series: 'garden_doctor_findings{scope="demo",name="a",check="next start",level="fail"}', values: 0x19 1x4 stale}
  - {series: 'garden_doctor_findings{scope="demo",name="b",check="next start",level="fail"}', values: 0x20 1x70}
  - {series: 'garden_doctor_findings{scope="demo",name="b",check="certificates",level="warn"}', values: 1x90}
  - {series: 'garden_doctor_findings{scope="demo",name="b",check="etcd",level="unchecked"}', values: 1x90}
  promql_expr_test:
  - expr: count by (alertname, check) (ALERTS{alertstate="firing"})
    eval_time: 8m45s
    exp_samples: []
  - expr: count by (alertname, check) (ALERTS{alertstate="firing"})
    eval_time: 12m
    exp_samples: []
  - expr: count by (alertname, check) (ALERTS{alertstate="firing"})
    eval_time: 31m
    exp_samples:
    - {labels: '{alertname="DoctorFails",check="next start"}', value: 1}
  - expr: count by (alertname, check) (ALERTS{alertstate="firing"})
    eval_time: 61m
    exp_samples:
    - {labels: '{alertname="DoctorFails",check="next start"}', value: 1}
    - {labels: '{alertname="DoctorWarns",check="certificates"}', value: 1}
    - {labels: '{alertname="DoctorWarns",check="etcd"}', value: 1}

- name: doctor stops running on one member, and catches up on another after a pause of Prometheus
  interval: 1m
  input_series:
  - {series: 'garden_doctor_age_seconds{scope="demo",name="a"}', values: 0+60x20}
  - {series: 'garden_doctor_age_seconds{scope="demo",name="b"}', values: 9000+60x2 60x20}
  promql_expr_test:
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
    eval_time: 17m
    exp_samples:
    - {labels: '{alertname="DoctorDoesNotRun",name="a"}', value: 1}

- name: HAProxy sees a failover, and later loses its servers
  interval: 15s
  input_series:
  - {series: 'haproxy_backend_active_servers{scope="demo",instance="a:7000",proxy="current_primary"}', values: 1 0 0 2 1x15 0x30}
  - {series: 'haproxy_backend_active_servers{scope="demo",instance="b:7000",proxy="current_primary"}', values: 1x19 2x30}
  - {series: 'haproxy_backend_active_servers{scope="demo",instance="a:7000",proxy="reads"}', values: 2x19 0x30}
  - {series: 'haproxy_backend_active_servers{scope="demo",instance="b:7000",proxy="replicas"}', values: 2x19 0x30}
  - {series: 'haproxy_frontend_current_sessions{scope="demo",instance="a:7000",proxy="writes"}', values: 900x50}
  - {series: 'haproxy_frontend_limit_sessions{scope="demo",instance="a:7000",proxy="writes"}', values: 1000x50}
  - {series: 'haproxy_backend_active_servers{scope="one",instance="c:7000",proxy="reads"}', values: 0x50}
  - {series: 'garden_agent_single_member{scope="one",name="c"}', values: 1x50}
  promql_expr_test:
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 30s
    exp_samples: []
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 45s
    exp_samples: []
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 8m
    exp_samples:
    - {labels: '{alertname="NoWritableServer",instance="a:7000"}', value: 1}
    - {labels: '{alertname="TwoWritableServers",instance="b:7000"}', value: 1}
    - {labels: '{alertname="NoReadServer",instance="a:7000"}', value: 1}
    - {labels: '{alertname="NoReadServer",instance="b:7000"}', value: 1}
    - {labels: '{alertname="ConnectionsNearLimit",instance="a:7000"}', value: 1}

- name: etcd is slow, fills up and loses its leader
  interval: 1m
  input_series:
  - {series: 'etcd_server_has_leader{scope="demo",instance="a:2381"}', values: 1x9 0x10}
  - {series: 'etcd_server_has_leader{scope="other",instance="z:2381"}', values: 1x20}
  - {series: 'etcd_server_leader_changes_seen_total{scope="demo",instance="a:2381"}', values: 1x5 2+1x14}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{scope="demo",instance="a:2381",le="0.064"}', values: 0+100x5 500x14}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{scope="demo",instance="a:2381",le="0.256"}', values: 0+100x20}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{scope="demo",instance="a:2381",le="+Inf"}', values: 0+100x20}
  - {series: 'etcd_mvcc_db_total_size_in_bytes{scope="demo",instance="a:2381"}', values: 10x5 80x14}
  - {series: 'etcd_server_quota_backend_bytes{scope="demo",instance="a:2381"}', values: 100x20}
  promql_expr_test:
  - expr: count by (alertname, scope) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname, scope) (ALERTS{alertstate="firing"})
    eval_time: 15m
    exp_samples:
    - {labels: '{alertname="EtcdNoLeader",scope="demo"}', value: 1}
    - {labels: '{alertname="EtcdElections",scope="demo"}', value: 1}
    - {labels: '{alertname="EtcdSlowDisk",scope="demo"}', value: 1}
    - {labels: '{alertname="EtcdNearQuota",scope="demo"}', value: 1}
