# Runs HAProxy on each host. garden-follow keeps its servers equal to the members.

- name: Look for a haproxy.cfg from version 0.5.0 of this role
  ansible.builtin.command: grep -q '^# Written by Ansible' {{ garden_agent_haproxy_cfg }}
  check_mode: false
  register: garden_agent_earlier
  changed_when: false
  failed_when: false

- name: Make room for a file whose servers follow the members
  when: garden_agent_earlier.rc == 0 and not ansible_check_mode
  block:
    # It would load the new file before that has the ports of the variables.
    - name: Stop the follower
      ansible.builtin.systemd_service:
        name: garden-follow.service
        state: stopped

    - name: Move the file away
      ansible.builtin.command: mv {{ garden_agent_haproxy_cfg }} {{ garden_agent_haproxy_cfg }}.old
      changed_when: true

- name: Install HAProxy
  ansible.builtin.command: gardenctl install --haproxy-for {{ garden_agent_list_of_members | quote }}
  register: garden_agent_installed
  changed_when: garden_agent_installed.stdout is search(garden_agent_wrote)

# A reload ignores a changed `presetenv`.
- name: Set HAProxy's ports and the options of its checks
  vars:
    options: "{{ patroni_haproxy_server_options | trim }}"
    edits:
      - ['(?:pre)?(setenv GARDEN_WRITES .*:)\d+$', '\g<1>{{ patroni_haproxy_leader_listen_port }}']
      - ['(?:pre)?(setenv GARDEN_READS .*:)\d+$', '\g<1>{{ patroni_haproxy_replica_listen_port }}']
      - ['(?:pre)?(setenv GARDEN_STATISTICS .*:)\d+$', '\g<1>{{ patroni_haproxy_stats_listen_port }}']
      - ['(on-marked-down shutdown-sessions).*', '\g<1> {{ options }}']
  ansible.builtin.replace:
    path: "{{ garden_agent_haproxy_cfg }}"
    regexp: "{{ item[0] }}"
    replace: "{{ item[1] }}"
    validate: /usr/sbin/haproxy -c -q -f %s
  loop: "{{ edits if options else edits[:3] }}"
  register: garden_agent_edited

# A handler would be lost if a later task failed.
- name: Start or reload HAProxy
  ansible.builtin.systemd_service:
    name: garden-haproxy.service
    state: "{{ 'reloaded' if garden_agent_edited is changed else 'started' }}"
