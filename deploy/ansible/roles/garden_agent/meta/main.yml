galaxy_info:
  role_name: garden_agent
  author: The maintainers of garden-agent
  description: High availability for PostgreSQL with garden-agent, etcd and HAProxy, also in place of Patroni
  license: Apache-2.0
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
dependencies: []
