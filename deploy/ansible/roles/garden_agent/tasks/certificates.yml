# The authority's key is kept on the machine that runs Ansible. A host has it only while it signs its own certificates.

- name: Make and install the certificates
  vars:
    work: /run/garden-certs
    make_certs: gardenctl make-certs {{ work }} {{ garden_agent_list_of_members | quote }}
  block:
    - name: Create the authority
      when: inventory_hostname == garden_agent_first_host and (garden_agent_authority ~ '/ca.key') is not exists
      block:
        - name: Make the authority's key
          ansible.builtin.command: "{{ make_certs }}"
          changed_when: true

        - name: Make a private directory for the key
          delegate_to: localhost
          vars: {ansible_become: false}
          ansible.builtin.file:
            path: "{{ garden_agent_authority }}"
            state: directory
            mode: "0700"

        - name: Keep the key out of Git
          delegate_to: localhost
          vars: {ansible_become: false}
          ansible.builtin.copy:
            content: "*\n"
            dest: "{{ garden_agent_authority }}/.gitignore"
            mode: "0600"

        - name: Fetch the authority
          ansible.builtin.fetch:
            src: "{{ work }}/{{ item }}"
            dest: "{{ garden_agent_authority }}/"
            flat: true
          loop: [ca.crt, ca.key]
          no_log: true

    - name: Lend the authority to the host
      ansible.builtin.copy:
        src: "{{ garden_agent_authority }}/{{ item }}"
        dest: "{{ work }}/"
        mode: "0600"
        directory_mode: "0700"
      loop: [ca.crt, ca.key]
      diff: false

    - name: Sign and install the host's certificates
      ansible.builtin.command: "{{ item }}"
      loop:
        - "{{ make_certs }}"
        - gardenctl install --certs {{ work }}/{{ inventory_hostname }}
      changed_when: true

  always:
    - name: Remove the authority from the host
      ansible.builtin.file:
        path: "{{ work }}"
        state: absent
