# The members' configuration. Their names and addresses come from the StatefulSet. After a change, run
# deploy/kubernetes/prepare and `kubectl apply -k`, which replaces the pods one at a time.
scope: garden
etcd3:
  hosts: [etcd-1:2379, etcd-2:2379, etcd-3:2379]
  protocol: https
  cacert: /etc/gardenos/certs/ca.crt
  cert: /etc/gardenos/certs/client.crt
  key: /etc/gardenos/certs/client.key
restapi:
  listen: 0.0.0.0:8008
  authentication: {username: admin, password_file: /etc/gardenos/passwords/restapi}
  certfile: /etc/gardenos/certs/server.crt
  keyfile: /etc/gardenos/certs/server.key
  cafile: /etc/gardenos/certs/ca.crt
  verify_client: optional           # changes need a certificate, health checks do not
ctl:
  cacert: /etc/gardenos/certs/ca.crt
  certfile: /etc/gardenos/certs/client.crt
  keyfile: /etc/gardenos/certs/client.key

bootstrap:                          # read once, at the first start after `prepare`; later: gardenctl edit-config
  dcs:
    postgresql:
      parameters:
        max_connections: 200
      pg_hba:
      - local all all peer
      - hostssl replication replicator all scram-sha-256
      - hostssl all all all scram-sha-256
  initdb: [{encoding: UTF8}, {locale: C.UTF-8}, data-checksums]
  # For a warm cache after a switchover; create both in your own databases, too.
  post_bootstrap: sh -c 'psql -X -c "CREATE EXTENSION IF NOT EXISTS pg_buffercache; CREATE EXTENSION IF NOT EXISTS pg_prewarm" "$0"'

postgresql:
  listen: 0.0.0.0:5432
  bin_dir: /usr/lib/postgresql/bin
  data_dir: /var/lib/postgresql/data/pgdata
  pgpass: /run/gardenos/pgpass
  use_unix_socket: true             # with `peer`, a changed password cannot lock the agent out
  authentication:
    superuser:
      username: postgres
      password_file: /etc/gardenos/passwords/postgres
      sslmode: verify-full
      sslrootcert: /etc/gardenos/certs/ca.crt
    replication:
      username: replicator
      password_file: /etc/gardenos/passwords/replicator
      sslmode: verify-full
      sslrootcert: /etc/gardenos/certs/ca.crt
  parameters:
    unix_socket_directories: /var/run/postgresql
    ssl: "on"
    ssl_cert_file: /etc/gardenos/certs/server.crt
    ssl_key_file: /etc/gardenos/certs/server.key
    # The sessions of a lost node end within half a minute.
    tcp_keepalives_idle: 10
    tcp_keepalives_interval: 5
    tcp_keepalives_count: 4

# Backups. Put the three files into the directory `passwords`, beside this file.
#garden:
#  backup:
#    repository: s3://backups/garden
#    s3:
#      endpoint: s3.example.org
#      region: eu-central
#      key_file: /etc/gardenos/passwords/s3-key
#      secret_file: /etc/gardenos/passwords/s3-secret
#    passphrase_file: /etc/gardenos/passwords/backups

watchdog:
  mode: "off"
