# The configuration with which every test run compares Patroni and garden-agent. Nothing in it depends on the moment at
# which the clusters are compared: it has no callbacks, no synchronous standby, and no slots on standbys.
scope: shop
name: db1
restapi: {listen: '0.0.0.0:8008', connect_address: 'db1.example.org:8008'}
etcd3: {hosts: 'db1.example.org:2379'}
bootstrap:
  dcs:
    loop_wait: 2
    member_slots_ttl: 0
    postgresql:
      use_pg_rewind: true
      parameters: {max_connections: 60, wal_keep_size: 64MB}
  initdb: [{encoding: UTF8}, {locale: C.UTF-8}, data-checksums, no-sync]
  post_init: /etc/shop/after-initdb 'with words'
postgresql:
  listen: 0.0.0.0:5432
  connect_address: db1.example.org:5432
  data_dir: /srv/shop/data
  pgpass: /srv/shop/pgpass
  create_replica_methods: [archive]
  archive: {command: /etc/shop/copy, from: archive}
  pg_hba:
  - local all all trust
  - host all all 127.0.0.1/32 scram-sha-256
  - host replication copier 127.0.0.1/32 scram-sha-256
  - host all all 192.0.2.0/24 scram-sha-256
  - host replication copier 192.0.2.0/24 scram-sha-256
  parameters: {unix_socket_directories: /srv/shop, shared_buffers: 32MB}
  authentication:
    superuser: {username: postgres, password: 'quoted "super" secret'}
    replication: {username: copier, password: copier-secret}
    rewind: {username: rewinder, password: rewinder-secret}
