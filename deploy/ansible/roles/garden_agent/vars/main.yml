# Values derived from the role's variables.

garden_agent_config: /etc/garden-agent/patroni.yml
garden_agent_haproxy_cfg: /etc/garden-agent/haproxy.cfg
garden_agent_runs: "{{ ansible_facts.services['garden-agent.service'].state | default('') == 'running' }}"
# What `gardenctl install` prints when it has written a file.
garden_agent_wrote: "==> (made|installed) "
# Each host of the cluster, and where it is reached.
garden_agent_members: >-
  {%- set found = {} -%}
  {%- for host in groups[garden_agent_group] | default([]) -%}
  {%- set known = hostvars[host] -%}
  {%- set _ = found.update({host: known.garden_agent_address | default(known.ansible_host) | default(host)}) -%}
  {%- endfor -%}
  {{ found }}
garden_agent_list_of_members: "{{ garden_agent_members.items() | map('join', '=') | join(',') }}"
# The port for writes of each HAProxy that the role installs. hostvars lacks the role's defaults.
garden_agent_haproxies: >-
  {%- set found = [] -%}
  {%- for host, address in garden_agent_members.items()
      if hostvars[host].patroni_install_haproxy | default(patroni_install_haproxy) | bool -%}
  {%- set port = hostvars[host].patroni_haproxy_leader_listen_port | default(patroni_haproxy_leader_listen_port) -%}
  {%- set _ = found.append(address ~ ':' ~ port) -%}
  {%- endfor -%}
  {{ found }}
garden_agent_first_host: "{{ garden_agent_members.keys() | select('in', ansible_play_hosts) | first }}"

# Debian 13 lacks PostgreSQL 15. A host that has it anyway, for example after an upgrade from Debian 12, keeps it.
garden_agent_default_postgresql: >-
  {{ 17 if ansible_facts.distribution_release | default('') == 'trixie'
     and not garden_agent_postgresql_15.stat.exists | default(false) else 15 }}

# If the variables name etcd endpoints, that etcd is assumed to exist.
garden_agent_installs_etcd: "{{ query('ansible.builtin.varnames', '^patroni_etcd') | length == 0 }}"
garden_agent_own_etcd:
  patroni_etcd_hosts: "{{ garden_agent_members.values() | map('regex_replace', '$', ':2379') | list }}"
garden_agent_etcd_options: >-
  {{ ['--etcd', inventory_hostname, garden_agent_list_of_members] | map('quote') | join(' ') if garden_agent_installs_etcd | bool else '' }}

# An etcd that was started without TLS stays so, because its members' addresses are in its data.
garden_agent_tls_of_cluster: >-
  {{ garden_agent_members | map('extract', hostvars) | map(attribute='garden_agent_tls.stdout', default='') | join(' ') }}
garden_agent_etcd_has_tls: "{{ garden_agent_installs_etcd | bool and 'etcd.env' not in garden_agent_tls_of_cluster }}"
garden_agent_needs_certificates: "{{ garden_agent_etcd_has_tls | bool and 'client.crt' not in garden_agent_tls.stdout }}"
garden_agent_etcd_tls:
  patroni_etcd_protocol: https
  patroni_etcd_cacert: /etc/garden-agent/certs/ca.crt
  patroni_etcd_cert: /etc/garden-agent/certs/client.crt
  patroni_etcd_key: /etc/garden-agent/certs/client.key

garden_agent_schema: "{{ lookup('ansible.builtin.file', role_path ~ '/files/patroni.schema.json') | from_json }}"
garden_agent_names: "{{ query('ansible.builtin.varnames', '^patroni_') }}"
garden_agent_given: >-
  {{ dict(garden_agent_names | zip(query('ansible.builtin.vars', *garden_agent_names)))
     | combine(garden_agent_own_etcd if garden_agent_installs_etcd else {}, garden_agent_etcd_tls if garden_agent_etcd_has_tls | bool else {}) }}
garden_agent_settings: >-
  {{ garden_agent_given | patroni_settings(garden_agent_schema)
     | combine({'bootstrap': {'dcs': garden_agent_shared}}, recursive=true) }}

# The configuration file in use, which is Patroni's file on a host that runs Patroni.
garden_agent_exchange: "{{ garden_agent_patroni is defined and garden_agent_patroni is not skipped }}"
garden_agent_present_file: >-
  {{ garden_agent_patroni_arguments.content | b64decode | regex_search('[^\x00]+\.ya?ml') | default('', true)
     if garden_agent_exchange | bool else garden_agent_config }}
# The settings of that file that the variables would change.
garden_agent_changes: >-
  {{ garden_agent_settings | patroni_changes(garden_agent_present.content | default('') | b64decode | from_yaml) }}

# Settings that the agent reads only at startup.
garden_agent_start_only: >-
  ^(etcd3?\.(?!username$|password$)|restapi\.request_queue_size|postgresql\.(bin_dir|pgpass|database|config_base_name)$)
# Settings that identify the member and its data.
garden_agent_fixed: [scope, name, namespace, postgresql.data_dir, postgresql.config_dir]
