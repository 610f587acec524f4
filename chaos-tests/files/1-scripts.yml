# A configuration with a script in every setting that takes one, a user-defined role, slots, and a cluster-wide
# parameter.
scope: accounts
name: db1
restapi: {listen: '0.0.0.0:8008', connect_address: 'db1.example.org:8008'}
etcd3: {hosts: 'db1.example.org:2379'}
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 5
    retry_timeout: 10
    maximum_lag_on_failover: 1048576
    slots: {reports: {type: physical}}
    postgresql:
      use_pg_rewind: true
      parameters: {max_connections: 60, wal_keep_size: 64MB}
  initdb: [{encoding: UTF8}, {locale: C.UTF-8}, data-checksums]
  post_init: /etc/accounts/after-initdb 'with words'
postgresql:
  listen: 0.0.0.0:5432
  connect_address: db1.example.org:5432
  data_dir: /srv/accounts/data/
  bin_dir: /usr/lib/postgresql/15/bin
  pgpass: /srv/accounts/pgpass
  pg_hba:
  - local all all trust
  - host all all 127.0.0.1/32 scram-sha-256
  - host all all 192.0.2.0/24 scram-sha-256
  - host replication copier 192.0.2.0/24 scram-sha-256
  parameters: {unix_socket_directories: /srv/accounts, shared_buffers: 32MB}
  authentication:
    superuser: {username: postgres, password: 'quoted "super" secret'}
    replication: {username: copier, password: copier-secret}
  callbacks:
    on_start: /etc/accounts/callback
    on_stop: /etc/accounts/callback
    on_restart: /etc/accounts/callback
    on_reload: /etc/accounts/callback
    on_role_change: /etc/accounts/callback
tags: {clonefrom: true}
