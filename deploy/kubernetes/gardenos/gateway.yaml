apiVersion: apps/v1
kind: DaemonSet
metadata: {name: gateway}
spec:
  selector: {matchLabels: {app: gateway}}
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: gateway}}
    spec:
      containers:
      - name: gateway
        image: gardenos/haproxy:1
        imagePullPolicy: Never
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 50m, memory: 64Mi}}
        readinessProbe: {tcpSocket: {port: 8000}, periodSeconds: 3}
        lifecycle: {preStop: {sleep: {seconds: 3}}}
        volumeMounts: [{name: config, mountPath: /etc/gardenos/haproxy}]
      volumes: [{name: config, secret: {secretName: gateway-config, defaultMode: 0440}}]
---
# The provider's balancer sends requests to this port of each node, and checks /gardenos/ready there.
apiVersion: v1
kind: Service
metadata: {name: gateway}
spec:
  type: NodePort
  clusterIP: 10.43.0.121
  externalTrafficPolicy: Local
  internalTrafficPolicy: Local
  selector: {app: gateway}
  ports: [{port: 8000, nodePort: 30800}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: gateway}
spec:
  podSelector: {matchLabels: {app: gateway}}
  ingress:
  # ./prepare puts KUBERNETES_BALANCER here.
  - from: [{ipBlock: {cidr: 192.0.2.0/32}}, {namespaceSelector: {matchLabels: {client.gardenos/garden: "true"}}}]
    ports: [{port: 8000}]
