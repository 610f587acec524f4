# Checks the prerequisites and changes nothing.

- name: Check for Debian with systemd
  ansible.builtin.assert:
    that: [ansible_facts.os_family == 'Debian', ansible_facts.service_mgr == 'systemd']
    fail_msg: This role is for Debian and its relatives with systemd.
    quiet: true

- name: Look for PostgreSQL 15
  ansible.builtin.stat:
    path: /usr/lib/postgresql/15/bin/postgres
    get_checksum: false
  register: garden_agent_postgresql_15

- name: Check that the required variables are set
  vars:
    needed:
      garden_agent_package: "{{ garden_agent_package }}"
      patroni_superuser_password: "{{ patroni_superuser_password | default('') }}"
      patroni_replication_password: "{{ patroni_replication_password | default('') }}"
      # May be empty, but must be set explicitly.
      patroni_restapi_password: "{{ 'set' if patroni_restapi_password is defined else '' }}"
    missing: "{{ needed | dict2items | rejectattr('value') | map(attribute='key') | list }}"
  ansible.builtin.assert:
    that: missing | length == 0
    fail_msg: "Not set: {{ missing | join(', ') }}. Keep passwords in a file encrypted with ansible-vault."
    quiet: true

- name: Check for unknown variables
  vars:
    unknown: "{{ garden_agent_given | patroni_unknown(garden_agent_schema) }}"
  ansible.builtin.assert:
    that: unknown | length == 0
    fail_msg: "No setting of patroni.yml: {{ unknown | join(', ') }}."
    quiet: true

- name: Gather the state of the services
  ansible.builtin.service_facts:

- name: Check that no conflicting service is running
  vars:
    running: "{{ ansible_facts.services.values() | selectattr('state', 'equalto', 'running') | map(attribute='name') }}"
    etcd: "{{ ['etcd.service'] if garden_agent_installs_etcd else [] }}"
    haproxy: "{{ ['haproxy.service'] if patroni_install_haproxy | bool else [] }}"
    in_the_way: "{{ running | select('match', '^postgresql@') | list + running | select('in', etcd + haproxy) | list }}"
  ansible.builtin.assert:
    that: in_the_way | length == 0
    fail_msg: >-
      {{ in_the_way | join(', ') }} runs here. Stop and disable it if nobody needs it; or keep etcd with patroni_etcd_hosts,
      and HAProxy with patroni_install_haproxy=false.
    quiet: true

- name: Look for an etcd without TLS, and for certificates
  ansible.builtin.command: grep -ls -e '^ETCD_ADVERTISE_CLIENT_URLS=http:' -e 'BEGIN CERTIFICATE' /etc/garden-agent/etcd.env /etc/garden-agent/certs/client.crt
  check_mode: false
  register: garden_agent_tls
  changed_when: false
  failed_when: false

- name: Check that a new host can get certificates that the others accept
  when: garden_agent_needs_certificates | bool
  ansible.builtin.assert:
    that: (garden_agent_authority ~ '/ca.key') is exists or 'client.crt' not in garden_agent_tls_of_cluster
    fail_msg: Put the cluster's ca.key and ca.crt into {{ garden_agent_authority }}, or name their directory in garden_agent_authority.
    quiet: true

- name: Inspect Patroni
  when: ansible_facts.services['patroni.service'].state | default('') == 'running'
  block:
    - name: Read the properties of Patroni's unit
      ansible.builtin.systemd_service:
        name: patroni.service
      register: garden_agent_patroni

    - name: Check that stopping Patroni leaves PostgreSQL running
      ansible.builtin.assert:
        that: garden_agent_patroni.status.KillMode == 'process'
        fail_msg: >-
          patroni.service has KillMode={{ garden_agent_patroni.status.KillMode }}, so that PostgreSQL stops with it. Give it
          KillMode=process with systemctl edit patroni.
        quiet: true

    - name: Find Patroni's configuration file
      ansible.builtin.slurp:
        src: "/proc/{{ garden_agent_patroni.status.MainPID }}/cmdline"
      register: garden_agent_patroni_arguments

- name: Look for a configuration
  ansible.builtin.stat:
    path: "{{ garden_agent_present_file }}"
  register: garden_agent_file

- name: Read the existing configuration
  when: garden_agent_file.stat.exists
  ansible.builtin.slurp:
    src: "{{ garden_agent_present_file }}"
  register: garden_agent_present
  no_log: true

- name: Check that the settings that identify the member and its data are unchanged
  vars:
    moved: "{{ garden_agent_changes | select('in', garden_agent_fixed) }}"
  ansible.builtin.assert:
    that: not garden_agent_file.stat.exists or moved | length == 0
    fail_msg: >-
      {{ garden_agent_present_file }} has another {{ moved | join(', ') }} than the variables, and this role moves no data.
    quiet: true

- name: Find the leader
  ansible.builtin.uri:
    url: "{{ 'https' if patroni_restapi_certfile is defined else 'http' }}://{{ patroni_restapi_connect_address }}/leader"
    validate_certs: false
    status_code: [200, 503, -1]
    timeout: 5
  register: garden_agent_leader
  failed_when: false

- name: Order the hosts so that leaders come last
  ansible.builtin.group_by:
    key: "garden_agent_{{ 'last' if garden_agent_leader.status | default(0) == 200 else 'first' }}"
  changed_when: false
