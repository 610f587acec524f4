# The agent of one host. ../../../site.yml calls this for one host after the other, after check and servers.

- name: Upgrade the package
  when: garden_agent_runs | bool
  ansible.builtin.include_tasks: package.yml

# Fails with the reason if the old agent could not be replaced.
- name: Ensure that the installed version is running
  ansible.builtin.command: /usr/lib/garden-agent/replace-agent
  register: garden_agent_replaced
  changed_when: "'taken over' in garden_agent_replaced.stdout"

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
        cmd: migrate-node --config {{ garden_agent_config }} {{ '--accept-unapplied' if garden_agent_accept_unapplied | bool else '' }}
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
      when: garden_agent_runs | bool
      ansible.builtin.systemd_service:
        name: garden-agent.service
        state: reloaded

    - name: Replace the running agent if a changed setting is read only at startup
      when:
        - garden_agent_runs | bool
        - garden_agent_changes | select('match', garden_agent_start_only) | length > 0
      ansible.builtin.command: /usr/lib/garden-agent/replace-agent --always
      changed_when: true

- name: Install the units
  ansible.builtin.command: gardenctl install --config {{ garden_agent_config }} {{ garden_agent_etcd_options }}
  register: garden_agent_installed
  changed_when: garden_agent_installed.stdout is search(garden_agent_wrote)

- name: Install HAProxy
  when: patroni_install_haproxy | bool
  ansible.builtin.include_tasks: haproxy.yml

- name: Start the agent and the follower
  when: not ansible_check_mode
  loop: [garden-agent.service, garden-follow.service]
  ansible.builtin.systemd_service:
    name: "{{ item }}"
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
