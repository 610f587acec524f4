# Kubernetes keeps the pods of a lost node in their Services for 40 s or more. So each node has an HAProxy, and clients
# reach only that of their own node.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: haproxy}
spec:
  selector: {matchLabels: {app: haproxy}}
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: haproxy}}
    spec:
      tolerations: [{operator: Exists}]
      containers:
      - name: haproxy
        image: gardenos/haproxy:1
        imagePullPolicy: Never
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 50m, memory: 64Mi}}
        # Until its first check, each server counts as the primary.
        readinessProbe: {tcpSocket: {port: 5000}, initialDelaySeconds: 3, periodSeconds: 3}
        # Connections still arrive until the node has updated the Service.
        lifecycle: {preStop: {sleep: {seconds: 3}}}
        volumeMounts:
        - {name: config, mountPath: /etc/gardenos/haproxy}
        - {name: certs, mountPath: /etc/gardenos/certs}
        - {name: socket, mountPath: /run/haproxy}
      volumes:
      - {name: config, secret: {secretName: haproxy-config, defaultMode: 0440}}
      - {name: certs, secret: {secretName: clients-certs}}
      - {name: socket, emptyDir: {medium: Memory}}
---
apiVersion: v1
kind: Service
metadata: {name: haproxy}
spec:
  clusterIP: 10.43.0.120
  internalTrafficPolicy: Local
  selector: {app: haproxy}
  ports: [{name: writes, port: 5000}, {name: reads, port: 5001}]
