# Installs PostgreSQL and the other packages, and starts etcd. Servers that are already installed are not restarted.

- name: Make the directory of postgresql-common
  ansible.builtin.file:
    path: /etc/postgresql-common
    state: directory
    mode: "0755"

- name: Prevent Debian from creating a default PostgreSQL cluster
  ansible.builtin.copy:
    content: "create_main_cluster = false\n"
    dest: /etc/postgresql-common/createcluster.conf
    mode: "0644"
    force: false

- name: Install Debian's packages, without starting anything
  ansible.builtin.apt:
    name: >-
      {{ ['postgresql-' ~ patroni_postgresql_version, 'pgbackrest']
         + (['etcd-server', 'etcd-client'] if garden_agent_installs_etcd | bool else [])
         + (['haproxy'] if patroni_install_haproxy | bool else []) }}
    install_recommends: false
    policy_rc_d: 101
    update_cache: true
    cache_valid_time: 86400

- name: Disable the units of Debian's packages
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    enabled: false
    state: stopped
  loop: >-
    {{ ['postgresql.service'] + (['etcd.service'] if garden_agent_installs_etcd | bool else [])
       + (['haproxy.service'] if patroni_install_haproxy | bool else []) }}

- name: Install the package where no agent runs
  when: not garden_agent_runs | bool
  ansible.builtin.include_tasks: package.yml

- name: Install etcd
  when: garden_agent_installs_etcd | bool
  ansible.builtin.include_tasks: etcd.yml
