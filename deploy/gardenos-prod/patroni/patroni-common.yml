# Settings shared by the three nodes, in Patroni's format. A node merges the files of /etc/gardenos/agent in name order:
#
#   10-common.yml      this file
#   15-extensions.yml  the libraries of CUSTOM_EXTENSIONS, from scripts/configure
#   20-node.yml        patroni-N-prod.yml: name and addresses
#   30-parameters.yml  memory and connections, from scripts/compute-parameters
#   35-backup.yml      the backups, and the database of pg_cron, from scripts/configure
#   50-poolers.yml     HAProxy, and PgBouncer if its profile is selected, from scripts/configure
#   60-alerts.yml      the receivers of the agents' messages, from scripts/configure
#   90-secrets.yml     passwords, from scripts/configure
#
# After a change, run scripts/configure and scripts/reload. `bootstrap` applies only when the cluster is created; later,
# use `gardenctl edit-config` in any node's container.

scope: gardenos
namespace: /service/

etcd3:
  hosts: [etcd-1:2379, etcd-2:2379, etcd-3:2379]
  protocol: https
  cacert: /etc/gardenos/certs/ca.crt
  cert: /etc/gardenos/certs/client.crt
  key: /etc/gardenos/certs/client.key

restapi:
  listen: 0.0.0.0:8008
  certfile: /etc/gardenos/certs/server.crt
  keyfile: /etc/gardenos/certs/server.key
  cafile: /etc/gardenos/certs/ca.crt
  # Requests that change anything need a client certificate from the stack's CA, and the password.
  verify_client: optional
ctl:
  cacert: /etc/gardenos/certs/ca.crt
  certfile: /etc/gardenos/certs/client.crt
  keyfile: /etc/gardenos/certs/client.key

bootstrap:
  dcs:
    ttl: 30
    loop_wait: 10
    retry_timeout: 10
    # A commit is acknowledged only after a standby has it, so it survives the loss of one node. In strict mode, commits
    # wait if no standby is left.
    synchronous_mode: quorum
    synchronous_mode_strict: true
    synchronous_node_count: 1
    maximum_lag_on_failover: 16777216
    postgresql:
      use_pg_rewind: true
      parameters:
        # For Realtime and other logical consumers.
        wal_level: logical
        hot_standby: "on"
        wal_log_hints: "on"
        max_wal_senders: 20
        max_replication_slots: 20
        max_prepared_transactions: 0
        track_commit_timestamp: "off"
    # A logical slot that is not temporary is copied to all nodes and survives a failover, unless ignore_slots names it.
    # The agent creates those that are listed here. A consumer may see changes twice. WAL
    # and dead rows are retained while the consumer is disconnected. Never list Realtime's temporary slots
    # (supabase_realtime_…): permanent ones would retain WAL without listeners, replay it to the next listener, and
    # prevent Realtime from creating its slot for messages.
    #   gardenctl edit-config --set 'slots.cdc={"type": "logical", "database": "postgres", "plugin": "pgoutput"}'
    slots: {}
  initdb:
    - encoding: UTF8
    - locale: en_US.UTF-8
    - data-checksums
    - auth-local: peer
    - auth-host: scram-sha-256
  post_bootstrap: /usr/local/share/gardenos/post-bootstrap

postgresql:
  listen: 0.0.0.0:5432
  bin_dir: /usr/lib/postgresql/bin
  data_dir: /var/lib/postgresql/data/pgdata
  pgpass: /run/gardenos/pgpass
  use_unix_socket: true
  # A node that cannot be rewound is reinitialized. The last good copy is never deleted.
  remove_data_directory_on_rewind_failure: true
  remove_data_directory_on_diverged_timelines: true
  authentication:
    superuser: &tls
      username: postgres
      sslmode: verify-full
      sslrootcert: /etc/gardenos/certs/ca.crt
    replication:
      <<: *tls
      username: replicator
    rewind:
      <<: *tls
      username: rewinder
  callbacks:
    on_start: &on_primary /bin/bash /etc/gardenos/agent/on-primary
    on_restart: *on_primary
    on_role_change: *on_primary
  basebackup:
    - checkpoint: fast
  pg_hba:
    - local all postgres peer
    # pg_cron logs in as the owner of each job, and has no passwords. Only the server's own system user can open the
    # socket, and the rule above already makes that user a superuser. dblink and postgres_fdw refuse ordinary roles a
    # connection that needs no password.
    - local all all trust
    # samenet matches the container networks, from which all clients connect: HAProxy, the other nodes, and the host
    # through the published ports.
    - hostssl replication replicator samenet scram-sha-256
    - hostssl all all samenet scram-sha-256
    # Realtime connects to its tenant's database without TLS, and so does meta for Studio, from port 5010 of
    # HAProxy, which is not published. SCRAM keeps the password off the wire.
    - hostnossl all supabase_admin samenet scram-sha-256
    - host all all all reject
  parameters:
    unix_socket_directories: /var/run/postgresql
    unix_socket_permissions: "0700"
    password_encryption: scram-sha-256
    ssl: "on"
    ssl_cert_file: /etc/gardenos/certs/server.crt
    ssl_key_file: /etc/gardenos/certs/server.key
    ssl_ca_file: /etc/gardenos/certs/ca.crt
    # pg_cron must be preloaded. Its jobs run on the primary.
    shared_preload_libraries: pg_stat_statements,pg_cron
    # Realtime decodes changes with wal2json. PostgreSQL allows only the listed plugins since 14.24, 15.19, 16.15, 17.11
    # and 18.6. With an earlier release, the agent skips this setting and logs a warning.
    output_plugin_libraries: pgoutput, test_decoding, wal2json
    # Jobs use connections, because a background worker cannot run a transaction block. They take these from the 20 that
    # HAProxy leaves free.
    cron.host: /var/run/postgresql
    cron.max_running_jobs: 5
    # SSDs.
    random_page_cost: 1.1
    effective_io_concurrency: 200
    # Few, spread checkpoints; a crash recovery of seconds.
    checkpoint_timeout: 10min
    checkpoint_completion_target: 0.9
    wal_compression: "on"
    # A forgotten slot must not fill the disk.
    max_slot_wal_keep_size: 4GB
    # An idle client whose machine vanished is noticed within half a minute. tcp_user_timeout stays off, because it
    # would also disconnect a client that reads slowly, such as a dump into a pipe.
    tcp_keepalives_idle: 10
    tcp_keepalives_interval: 5
    tcp_keepalives_count: 4
    # Log to the container's output. Statements are not logged, because they can contain passwords and user data.
    logging_collector: "off"
    log_line_prefix: "%m [%p] %q%u@%d "
    log_checkpoints: "on"
    log_lock_waits: "on"
    log_temp_files: 64MB
    log_autovacuum_min_duration: 10s
    log_statement: none
    log_parameter_max_length: 0
    log_parameter_max_length_on_error: 0

watchdog:
  mode: "off"

log:
  level: INFO
