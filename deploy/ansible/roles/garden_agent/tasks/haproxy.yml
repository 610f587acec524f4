# Runs HAProxy on each host. garden-follow keeps its servers equal to the members.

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
      - ['(?:pre)?(setenv GARDEN_CHECK_OPTIONS) .*', '\g<1> "{{ options }}"']
      # A file that version 0.6.0 has written lacks that variable.
      - ['(on-marked-down shutdown-sessions)(?!.*GARDEN_CHECK_OPTIONS).*', '\g<1> {{ options }}']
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
