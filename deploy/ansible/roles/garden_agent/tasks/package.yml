# On an upgrade, the package replaces the running agent while PostgreSQL keeps running.

- name: Create a directory for the package
  ansible.builtin.file:
    path: /var/cache/garden-agent
    state: directory
    mode: "0755"

- name: Copy the package
  when: "'://' not in garden_agent_package"
  ansible.builtin.copy:
    src: "{{ garden_agent_package }}"
    dest: /var/cache/garden-agent/garden-agent.deb
    mode: "0644"

- name: Install the package
  ansible.builtin.apt:
    deb: "{{ garden_agent_package if '://' in garden_agent_package else '/var/cache/garden-agent/garden-agent.deb' }}"
    allow_downgrade: true
