# Version 0.5.0 admitted all clients. ./prepare keeps that for such a cluster, until its owner deletes this policy.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: all-clients}
spec:
  podSelector:
    matchExpressions: [{key: app, operator: In, values: [haproxy, gateway]}]
  ingress:
  - ports: [{port: 5000}, {port: 5001}, {port: 8000}]
