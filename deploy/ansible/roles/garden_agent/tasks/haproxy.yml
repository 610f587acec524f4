# Runs HAProxy on each host, to route clients to the leader and the standbys.

- name: Configure HAProxy
  ansible.builtin.template:
    src: haproxy.cfg.j2
    dest: /etc/garden-agent/haproxy.cfg
    owner: root
    group: haproxy
    mode: "0640"
    validate: /usr/sbin/haproxy -c -q -f %s
  notify: Reload HAProxy

- name: Install the HAProxy unit
  ansible.builtin.copy:
    src: garden-haproxy.service
    dest: /etc/systemd/system/garden-haproxy.service
    mode: "0644"

- name: Start HAProxy
  ansible.builtin.systemd_service:
    name: garden-haproxy.service
    enabled: true
    state: started
    daemon_reload: true
