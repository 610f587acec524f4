# Scrapes the production stack (deploy/gardenos-prod, profile "monitoring"); names are those of its networks.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
- /etc/prometheus-rules/*.yml

scrape_configs:
# The agents. The job is called patroni since dashboards and rules for Patroni look for it.
- job_name: patroni
  scheme: https
  metrics_path: /metrics
  tls_config:
    ca_file: /etc/gardenos/certs/ca.crt
  static_configs:
  - targets: [postgres-1:8008, postgres-2:8008, postgres-3:8008]

- job_name: postgres
  static_configs:
  - targets: [postgres-exporter-1:9187, postgres-exporter-2:9187, postgres-exporter-3:9187]

- job_name: etcd
  static_configs:
  - targets: [etcd-1:2381, etcd-2:2381, etcd-3:2381]
    labels: {scope: gardenos}

- job_name: haproxy
  static_configs:
  - targets: [haproxy:8404]
    labels: {scope: gardenos}

- job_name: gateway
  static_configs:
  - targets: [gateway:8404]

- job_name: prometheus
  static_configs:
  - targets: [localhost:9090]
