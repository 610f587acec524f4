# Every section, and values at their limits.
scope: garden
name: node1
thread_pool_size: 5
log:
  type: json
  level: INFO
  traceback_level: debug
  format: [message, {asctime: time}]
  dateformat: '%H:%M:%S'
  static_fields: {app: patroni}
  max_queue_size: 100
  dir: /tmp
  file_num: 4
  file_size: 25000000
  mode: 0644
  loggers: {patroni.postmaster: WARNING}
  deduplicate_heartbeat_logs: true
ctl:
  insecure: false
  cacert: /nonexistent/ca.crt
  certfile: /nonexistent/client.crt
restapi:
  listen: 127.0.0.1:31998
  connect_address: 10.0.0.1:8008
  authentication: {username: admin, password: secret-three}
  verify_client: none
  allowlist: [10.0.0.0/8, 127.0.0.1]
  allowlist_include_members: true
  http_extra_headers: {X-Frame-Options: SAMEORIGIN}
  request_queue_size: 4096
  server_tokens: Minimal
  thread_pool_size: 5
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 1
    retry_timeout: 3
    maximum_lag_on_failover: 0
    maximum_lag_on_syncnode: -1
    member_slots_ttl: 30min
    primary_start_timeout: 0
    primary_stop_timeout: 0
    synchronous_mode: quorum
    synchronous_mode_strict: false
    synchronous_node_count: 1
    postgresql:
      use_pg_rewind: true
      use_slots: true
      pg_hba: [local all all trust]
      parameters: {max_connections: 100, max_wal_senders: 10}
  initdb: [data-checksums, {encoding: UTF8}]
  method: initdb
etcd3:
  url: http://10.0.0.1:2379
postgresql:
  listen: 127.0.0.1:31999
  connect_address: 10.0.0.1:5432
  data_dir: /nonexistent/data
  authentication:
    replication: {username: replicator, password: secret-two}
    superuser: {username: postgres, password: secret-one}
  bin_name: {pg_ctl: pg_ctl}
  parameters: {unix_socket_directories: /var/run/postgresql}
  pg_hba: [local all all trust]
  pg_ident: [map a b]
  pg_ctl_timeout: 60
  use_pg_rewind: true
watchdog: {mode: automatic, device: /dev/watchdog, safety_margin: -1}
tags:
  failover_priority: 0
  sync_priority: 1
  clonefrom: true
  noloadbalance: false
  replicatefrom: node2
  nostream: false
  datacenter: east
