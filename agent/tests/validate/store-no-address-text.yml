# etcd endpoints that are not valid addresses.
scope: garden
name: node1
restapi:
  listen: 127.0.0.1:31998
  connect_address: 10.0.0.1:8008
etcd3:
  host: 'a:b:c:d'
postgresql:
  listen: 127.0.0.1:31999
  connect_address: 10.0.0.1:5432
  data_dir: /nonexistent/data
  authentication:
    replication: {username: replicator, password: secret-two}
    superuser: {username: postgres, password: secret-one}
