apiVersion: apps/v1
kind: DaemonSet
metadata: {name: meta}
spec:
  selector: {matchLabels: {app: meta}}
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: meta}}
    spec:
      containers:
      - name: meta
        image: meta
        securityContext: {runAsUser: 65534, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 50m, memory: 128Mi}}
        envFrom: [{secretRef: {name: meta-env}}]
        startupProbe: {httpGet: {path: /health, port: 8080}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}
        volumeMounts:
        - {name: certs, mountPath: /etc/gardenos/certs}
      volumes:
      - {name: certs, secret: {secretName: clients-certs}}
---
apiVersion: v1
kind: Service
metadata: {name: meta}
spec:
  clusterIP: 10.43.0.126
  internalTrafficPolicy: Local
  selector: {app: meta}
  ports: [{port: 8080}]
