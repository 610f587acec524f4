# Settings of node 1. Addresses are those of the container network; the host ports are for operators only.
name: postgres-1
restapi:
  connect_address: postgres-1:8008
postgresql:
  connect_address: postgres-1:5432
