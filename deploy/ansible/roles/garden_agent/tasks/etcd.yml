# Runs an etcd member on each host. etcd becomes available when a majority of its members is running.

- name: Configure etcd
  vars:
    cluster: >-
      {{ garden_agent_members | dict2items | map(attribute='key')
         | zip(garden_agent_members.values() | map('regex_replace', '^(.*)$', 'http://\1:2380')) | map('join', '=') | join(',') }}
  ansible.builtin.copy:
    content: >-
      {{ lookup('ansible.builtin.file', 'etcd.env.example') | replace('@NAME@', inventory_hostname)
         | replace('@ADDRESS@', garden_agent_address) | replace('@CLUSTER@', cluster) ~ '\n' }}
    dest: /etc/garden-agent/etcd.env
    owner: root
    group: etcd
    mode: "0640"
    # Later changes go through etcd itself: etcdctl member add.
    force: false

- name: Install the etcd unit
  ansible.builtin.copy:
    src: garden-etcd.service
    dest: /etc/systemd/system/garden-etcd.service
    mode: "0644"

- name: Start etcd
  ansible.builtin.systemd_service:
    name: garden-etcd.service
    enabled: true
    state: started
    daemon_reload: true
    # systemd would wait for the other members.
    no_block: true

- name: Wait until etcd has a quorum
  ansible.builtin.systemd_service:
    name: garden-etcd.service
  register: garden_agent_etcd
  until: garden_agent_etcd.status.ActiveState == 'active'
  retries: 60
  delay: 1
