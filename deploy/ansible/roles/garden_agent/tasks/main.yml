# The agent of one host. ../../../site.yml calls this for one host after the other, after check and servers.

- name: Copy the package
  when: "'://' not in garden_agent_package"
  block:
    - name: Create a directory for the package
      ansible.builtin.file:
        path: /var/cache/garden-agent
        state: directory
        mode: "0755"

    - name: Copy the package file
      ansible.builtin.copy:
        src: "{{ garden_agent_package }}"
        dest: /var/cache/garden-agent/garden-agent.deb
        mode: "0644"

# On an upgrade, the package replaces the running agent while PostgreSQL keeps running.
- name: Install the package
  ansible.builtin.apt:
    deb: "{{ garden_agent_package if '://' in garden_agent_package else '/var/cache/garden-agent/garden-agent.deb' }}"
    allow_downgrade: true

# Fails with the reason if the old agent could not be replaced.
- name: Ensure that the installed version is running
  ansible.builtin.command: /usr/lib/garden-agent/replace-agent
  register: garden_agent_replaced
  changed_when: "'taken over' in garden_agent_replaced.stdout"

- name: Create the directory for the unit's drop-ins
  ansible.builtin.file:
    path: /etc/systemd/system/garden-agent.service.d
    state: directory
    mode: "0755"

# systemd does not follow symbolic links.
- name: Resolve the paths of the data directory and its WAL
  ansible.builtin.command:
    argv: [realpath, -m, "{{ garden_agent_settings.postgresql.data_dir }}", "{{ garden_agent_settings.postgresql.data_dir }}/pg_wal"]
  register: garden_agent_volumes
  check_mode: false
  changed_when: false

- name: Make the agent wait for its volumes
  ansible.builtin.template:
    src: data-dir.conf.j2
    dest: /etc/systemd/system/garden-agent.service.d/data-dir.conf
    mode: "0644"
  register: garden_agent_drop_in

# A handler would run only after the agent has started.
- name: Reload the unit # noqa: no-handler
  when: garden_agent_drop_in is changed
  ansible.builtin.systemd_service:
    daemon_reload: true

- name: Take over from Patroni
  when: garden_agent_exchange | bool
  block:
    # Only the agent changes now. The next run compares the file with the variables.
    - name: Keep Patroni's configuration
      ansible.builtin.copy:
        src: "{{ garden_agent_present_file }}"
        remote_src: true
        dest: "{{ garden_agent_config }}"
        owner: root
        group: postgres
        mode: "0640"

    - name: Replace Patroni while PostgreSQL keeps running
      ansible.builtin.script:
        cmd: migrate-node --config {{ garden_agent_config }}
      changed_when: true

- name: Configure the agent
  when: not garden_agent_exchange | bool and garden_agent_changes | length > 0
  block:
    - name: Show the settings that change
      ansible.builtin.debug:
        var: garden_agent_changes

    - name: Write patroni.yml
      ansible.builtin.copy:
        content: "# Written by Ansible.\n{{ garden_agent_settings | to_nice_yaml(indent=2, sort_keys=false) }}"
        dest: "{{ garden_agent_config }}"
        owner: root
        group: postgres
        mode: "0640"
        validate: garden-agent --validate-config --ignore-listen-port %s
      # The file contains passwords.
      diff: false
      no_log: true

    - name: Reload the agent's configuration
      when: ansible_facts.services['garden-agent.service'].state | default('') == 'running'
      ansible.builtin.systemd_service:
        name: garden-agent.service
        state: reloaded

    - name: Replace the running agent if a changed setting is read only at startup
      when:
        - ansible_facts.services['garden-agent.service'].state | default('') == 'running'
        - garden_agent_changes | select('match', garden_agent_start_only) | length > 0
      ansible.builtin.command: /usr/lib/garden-agent/replace-agent --always
      changed_when: true

- name: Start the agent
  ansible.builtin.systemd_service:
    name: garden-agent.service
    enabled: true
    state: started
  # systemd tries again by itself, for example when etcd was slow.
  register: garden_agent_started
  until: garden_agent_started is succeeded
  retries: 5
  delay: 2

- name: Wait until the member is the leader or a standby
  ansible.builtin.command: gardenctl list --format json
  check_mode: false
  register: garden_agent_list
  vars:
    states: "{{ garden_agent_list.stdout | default('[]', true) | from_json | selectattr('Member', 'equalto', patroni_name) | map(attribute='State') }}"
  until: garden_agent_list.rc == 0 and states | select('in', ['running', 'streaming']) | length > 0
  retries: "{{ (garden_agent_copy_limit / 2) | int }}"
  delay: 2
  changed_when: false
