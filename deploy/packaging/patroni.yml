# yaml-language-server: $schema=/usr/share/garden-agent/patroni.schema.json
# An example for three servers, 10.0.0.1 to 10.0.0.3, each with PostgreSQL and a member of etcd. To use it:
#
#   install -m 640 -g postgres /usr/share/garden-agent/patroni.yml /etc/garden-agent/
#
# and change what is marked there. A patroni.yml of Patroni does as well.

scope: garden                       # name of the cluster
name: node1                         # CHANGE: each member has its own
etcd3:
  hosts: [10.0.0.1:2379, 10.0.0.2:2379, 10.0.0.3:2379]    # CHANGE
restapi:
  listen: 0.0.0.0:8008
  connect_address: 10.0.0.1:8008    # CHANGE: this server, as the others reach it
  authentication: {username: admin, password: CHANGE-ME-1}

bootstrap:                          # read once, when the cluster is created; later: gardenctl edit-config
  dcs:
    synchronous_mode: quorum        # no acknowledged commit is lost; false: commits wait for nobody
    postgresql:
      use_pg_rewind: true
      parameters: {max_connections: 200}
  initdb: [{encoding: UTF8}, {locale: C.UTF-8}, data-checksums]

postgresql:
  listen: 0.0.0.0:5432
  connect_address: 10.0.0.1:5432    # CHANGE
  data_dir: /var/lib/postgresql/15/garden     # RHEL: /var/lib/pgsql/15/garden
  bin_dir: /usr/lib/postgresql/15/bin         # RHEL: /usr/pgsql-15/bin
  pgpass: /var/lib/postgresql/.pgpass-garden
  authentication:
    superuser: {username: postgres, password: CHANGE-ME-2}
    replication: {username: replicator, password: CHANGE-ME-3}
  pg_hba:
  - local all all peer
  - host all all 127.0.0.1/32 scram-sha-256                 # these two let the agent in
  - host replication replicator 127.0.0.1/32 scram-sha-256
  - host replication replicator 10.0.0.0/24 scram-sha-256   # CHANGE
  - host all all 10.0.0.0/24 scram-sha-256                  # CHANGE
  parameters:
    unix_socket_directories: /var/run/postgresql
