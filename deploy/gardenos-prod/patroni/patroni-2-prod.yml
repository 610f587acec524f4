# Settings of node 2. Addresses are those of the container network; the host ports are for operators only.
name: postgres-2
restapi:
  connect_address: postgres-2:8008
postgresql:
  connect_address: postgres-2:5432
