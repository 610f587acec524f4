# Installs garden-agent on new hosts or migrates a Patroni cluster; see README.md. The playbook is idempotent.

- name: Check the prerequisites before changing anything
  hosts: garden_agent
  any_errors_fatal: true
  tasks:
    - name: Check
      ansible.builtin.import_role: {name: garden_agent, tasks_from: check}

- name: Install the packages and etcd
  hosts: garden_agent
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Servers
      ansible.builtin.import_role: {name: garden_agent, tasks_from: servers}

- name: Install, configure or replace the agents, one host at a time, leaders last
  hosts: garden_agent_first:garden_agent_last
  serial: 1
  gather_facts: false
  any_errors_fatal: true
  roles: [garden_agent]

- name: Apply the dynamic configuration, and restart PostgreSQL where a setting requires it
  hosts: garden_agent
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Cluster
      ansible.builtin.import_role: {name: garden_agent, tasks_from: cluster}
