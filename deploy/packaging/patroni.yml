# yaml-language-server: $schema=/usr/share/garden-agent/patroni.schema.json
# An example for three servers, 10.0.0.1 to 10.0.0.3, each with PostgreSQL and a member of etcd. Copy it, and edit the
# marked lines. The three passwords must be the same on all servers. An existing patroni.yml also works.
#
# `gardenctl install` activates the lines that begin with "#tls" if the server has certificates.

scope: garden                       # name of the cluster
name: node1                         # CHANGE: each member has its own
etcd3:
  hosts: [10.0.0.1:2379, 10.0.0.2:2379, 10.0.0.3:2379]    # CHANGE
#tls   protocol: https
#tls   cacert: /etc/garden-agent/certs/ca.crt
#tls   cert: /etc/garden-agent/certs/client.crt
#tls   key: /etc/garden-agent/certs/client.key
restapi:
  listen: 0.0.0.0:8008
  connect_address: 10.0.0.1:8008    # CHANGE: this server, as the others reach it
  authentication: {username: admin, password: CHANGE-ME-1}
#tls   certfile: /etc/garden-agent/certs/server.crt
#tls   keyfile: /etc/garden-agent/certs/server.key
#tls   cafile: /etc/garden-agent/certs/ca.crt
#tls   verify_client: optional      # changes need a certificate, health checks do not
#tls ctl:
#tls   cacert: /etc/garden-agent/certs/ca.crt
#tls   certfile: /etc/garden-agent/certs/client.crt
#tls   keyfile: /etc/garden-agent/certs/client.key

bootstrap:                          # read once, when the cluster is created; later: gardenctl edit-config
  dcs:
    # garden:
    #   backup:
    #     repository: /mnt/backups  # a directory that all servers share, or s3://bucket/path
    postgresql:
      parameters:
        max_connections: 200
#tls         ssl: "on"
#tls         ssl_cert_file: /etc/garden-agent/certs/server.crt
#tls         ssl_key_file: /etc/garden-agent/certs/server.key
      pg_hba:                       # not under postgresql below, where it would override edit-config
      - local all all peer
#tls       - hostnossl all,replication all all reject
      - host all all 127.0.0.1/32 scram-sha-256                 # these two let the agent in
      - host replication replicator 127.0.0.1/32 scram-sha-256
      - host replication replicator 10.0.0.0/24 scram-sha-256   # CHANGE
      - host all all 10.0.0.0/24 scram-sha-256                  # CHANGE
  initdb: [{encoding: UTF8}, {locale: C.UTF-8}, data-checksums]
  # For a warm cache after a switchover; create both in your own databases, too. RHEL has them in postgresql15-contrib.
  post_bootstrap: sh -c 'psql -X -c "CREATE EXTENSION pg_buffercache; CREATE EXTENSION pg_prewarm" "$0" || true'

postgresql:
  listen: 0.0.0.0:5432
  connect_address: 10.0.0.1:5432    # CHANGE
  # Both paths contain PostgreSQL's major version. Debian 12 has 15, and Debian 13 has 17.
  data_dir: /var/lib/postgresql/15/garden     # RHEL: /var/lib/pgsql/15/garden
  bin_dir: /usr/lib/postgresql/15/bin         # RHEL: /usr/pgsql-15/bin
  pgpass: /var/lib/postgresql/.pgpass-garden  # RHEL: /var/lib/pgsql/.pgpass-garden
  authentication:
    superuser:                      # pg_rewind uses it, too
      username: postgres
      password: CHANGE-ME-2
#tls       sslmode: verify-full
#tls       sslrootcert: /etc/garden-agent/certs/ca.crt
    replication:
      username: replicator
      password: CHANGE-ME-3
#tls       sslmode: verify-full
#tls       sslrootcert: /etc/garden-agent/certs/ca.crt
  parameters:
    unix_socket_directories: /var/run/postgresql
