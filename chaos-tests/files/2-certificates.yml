# A configuration with TLS everywhere, client certificates for REST and etcd, and a script that creates the replicas.
scope: 'ledger'
namespace: /finance/
name: "ledger-1"
restapi:
  listen: 192.0.2.11:8008
  connect_address: 192.0.2.11:8008
  certfile: /etc/ledger/node.crt
  keyfile: /etc/ledger/node.key
  cafile: /etc/ledger/ca.crt
  verify_client: required
ctl:
  certfile: /etc/ledger/node.crt
  keyfile: /etc/ledger/node.key
  cacert: /etc/ledger/ca.crt
etcd3:
  protocol: https
  hosts: [192.0.2.11:2379]
  cacert: /etc/ledger/ca.crt
  cert: /etc/ledger/node.crt
  key: /etc/ledger/node.key
  username: ledger
  password: ledger-secret
bootstrap:
  dcs:
    loop_wait: 5
    synchronous_mode: true
    postgresql:
      parameters: {ssl: 'on', ssl_cert_file: /etc/ledger/server.crt, ssl_key_file: /etc/ledger/server.key}
postgresql:
  listen: 192.0.2.11:5432
  connect_address: 192.0.2.11:5432
  data_dir: /srv/ledger/data
  bin_dir: /usr/lib/postgresql/15/bin
  create_replica_methods: [archive, basebackup]
  archive: {command: /etc/ledger/copy --from archive}
  pg_hba:
  - local all all trust
  - hostssl all all 192.0.2.0/24 scram-sha-256
  - hostssl replication copier 192.0.2.0/24 scram-sha-256
  parameters: {unix_socket_directories: /srv/ledger, shared_buffers: 32MB}
  authentication:
    superuser: {username: postgres, password: secret, sslmode: verify-ca, sslrootcert: /etc/ledger/ca.crt}
    replication: {username: copier, password: copier-secret, sslmode: verify-ca, sslrootcert: /etc/ledger/ca.crt}
