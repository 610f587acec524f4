# Settings of node 3. Addresses are those of the container network; the host ports are for operators only.
name: postgres-3
restapi:
  connect_address: postgres-3:8008
postgresql:
  connect_address: postgres-3:5432
