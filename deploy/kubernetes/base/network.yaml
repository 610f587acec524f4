# Namespaces with the clients' label reach HAProxy's ports for writes and reads, and only the members reach etcd.
# ../prepare puts the cluster's namespace into that label.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: namespace}
spec:
  podSelector:
    matchExpressions: [{key: app, operator: NotIn, values: [etcd]}]
  ingress:
  - from: [{podSelector: {}}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: etcd}
spec:
  podSelector: {matchLabels: {app: etcd}}
  ingress:
  - from:
    - podSelector:
        matchExpressions: [{key: app, operator: In, values: [etcd, postgres]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: haproxy}
spec:
  podSelector: {matchLabels: {app: haproxy}}
  ingress:
  - from: [{namespaceSelector: {matchLabels: {client.gardenos/garden: "true"}}}]
    ports: [{port: 5000}, {port: 5001}]
