# The role's variables; see ../../README.md. Each setting of patroni.yml can be given as a variable, too: patroni_ and its
# path, such as patroni_postgresql_parameters.

# The .deb: a file on the machine that runs Ansible, or a URL.
garden_agent_package: ""
# The inventory group that contains the hosts of this cluster.
garden_agent_group: garden_agent
# The address at which the other members reach this host.
garden_agent_address: "{{ ansible_host | default(inventory_hostname) }}"
# The dynamic configuration, which is stored in etcd. It is also applied to an existing cluster.
garden_agent_shared: {}
# Where the machine that runs Ansible keeps the authority that signs etcd's certificates.
garden_agent_authority: "{{ inventory_dir }}/.garden-authority/{{ patroni_scope }}"
# How long a new member may take to clone the data, in seconds.
garden_agent_copy_limit: 14400
# Replace Patroni even if garden-agent would not apply some of its settings.
garden_agent_accept_unapplied: false

patroni_scope: garden
patroni_name: "{{ inventory_hostname }}"
# The section of patroni.yml that names etcd.
patroni_dcs: etcd3

patroni_restapi_port: 8008
patroni_restapi_listen: "0.0.0.0:{{ patroni_restapi_port }}"
patroni_restapi_connect_address: "{{ garden_agent_address }}:{{ patroni_restapi_port }}"
patroni_restapi_username: admin

patroni_postgresql_version: "{{ garden_agent_default_postgresql }}"
patroni_postgresql_port: 5432
patroni_postgresql_listen: "0.0.0.0:{{ patroni_postgresql_port }}"
patroni_postgresql_connect_address: "{{ garden_agent_address }}:{{ patroni_postgresql_port }}"
patroni_postgresql_data_dir: "/var/lib/postgresql/{{ patroni_postgresql_version }}/{{ patroni_scope }}"
patroni_postgresql_bin_dir: "/usr/lib/postgresql/{{ patroni_postgresql_version }}/bin"
patroni_postgresql_pgpass: "/var/lib/postgresql/.pgpass-{{ patroni_scope }}"
patroni_superuser_username: postgres
patroni_replication_username: replicator

# Read once, when the cluster is created.
patroni_bootstrap_initdb: [{encoding: UTF8}, {locale: C.UTF-8}, data-checksums]
patroni_bootstrap_pg_hba:
  - local all all peer
  - host all all 127.0.0.1/32 scram-sha-256
  - host all all samenet scram-sha-256
  - "host replication {{ patroni_replication_username }} samenet scram-sha-256"

patroni_install_haproxy: true
patroni_haproxy_leader_listen_port: 5000
patroni_haproxy_replica_listen_port: 5001
patroni_haproxy_stats_listen_port: 7000
# Options for the checks of the agents, such as check-ssl verify required ca-file FILE for a REST API with TLS.
patroni_haproxy_server_options: ""
# The addresses through which each member checks that clients reach the primary.
patroni_garden_proxies: "{{ garden_agent_haproxies }}"

# The receivers of the agents' messages. The addresses are secrets.
patroni_garden_notify_webhook: ""
patroni_garden_notify_command: ""
patroni_garden_notify_heartbeat: ""
