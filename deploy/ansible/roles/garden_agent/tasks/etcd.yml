# Runs an etcd member on each host. etcd becomes available when a majority of its members is running.

- name: Give a new host its certificates
  when: garden_agent_needs_certificates | bool and not ansible_check_mode
  ansible.builtin.include_tasks: certificates.yml

# Where an agent runs, the package may be too old for this. main.yml upgrades it, and then updates the unit.
- name: Install etcd
  when: not garden_agent_runs | bool
  ansible.builtin.command: gardenctl install {{ garden_agent_etcd_options }}
  register: garden_agent_installed
  changed_when: garden_agent_installed.stdout is search(garden_agent_wrote)

- name: Start etcd
  ansible.builtin.systemd_service:
    name: garden-etcd.service
    state: started
    # systemd would wait for the other members.
    no_block: true

- name: Wait until etcd has a quorum
  ansible.builtin.systemd_service:
    name: garden-etcd.service
  register: garden_agent_etcd
  until: garden_agent_etcd.status.ActiveState == 'active'
  retries: 60
  delay: 1
