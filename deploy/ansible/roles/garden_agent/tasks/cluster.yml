# Once for each cluster, and for one cluster after the other.

- name: Configure each cluster from one of its hosts
  when: inventory_hostname == garden_agent_first_host
  block:
    - name: Read the dynamic configuration
      ansible.builtin.command: gardenctl show-config
      check_mode: false
      register: garden_agent_shared_now
      changed_when: false

    - name: Change the dynamic configuration
      vars:
        present: "{{ garden_agent_shared_now.stdout | from_yaml }}"
      when: present | combine(garden_agent_shared, recursive=true) | patroni_changes(present) | length > 0
      ansible.builtin.command:
        cmd: gardenctl edit-config --force --apply -
        stdin: "{{ garden_agent_shared | to_json }}"
      changed_when: true

    # Members restart one at a time, in the order that the change requires.
    - name: Restart PostgreSQL where a setting needs it
      ansible.builtin.command: "gardenctl restart {{ patroni_scope }} --pending --force"
      throttle: 1
      register: garden_agent_restarted
      changed_when: "'Success' in garden_agent_restarted.stdout"
