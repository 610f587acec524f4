apiVersion: apps/v1
kind: DaemonSet
metadata: {name: storage}
spec:
  selector: {matchLabels: {app: storage}}
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: storage}}
    spec:
      containers:
      - name: storage
        image: storage
        securityContext: {runAsUser: 65534, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 50m, memory: 256Mi}}
        envFrom: [{secretRef: {name: storage-env}}]
        env: [{name: DATABASE_MAX_CONNECTIONS, value: "10"}]
        startupProbe: {httpGet: {path: /status, port: 5000}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}
        lifecycle: {preStop: {sleep: {seconds: 3}}}
        volumeMounts:
        - {name: config, mountPath: /etc/gardenos/storage}
        - {name: certs, mountPath: /etc/gardenos/certs}
      volumes:
      - {name: config, secret: {secretName: storage-config, defaultMode: 0440}}
      - {name: certs, secret: {secretName: clients-certs}}
---
apiVersion: v1
kind: Service
metadata: {name: storage}
spec:
  clusterIP: 10.43.0.124
  internalTrafficPolicy: Local
  selector: {app: storage}
  ports: [{port: 5000}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: imgproxy}
spec:
  selector: {matchLabels: {app: imgproxy}}
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: imgproxy}}
    spec:
      containers:
      - name: imgproxy
        image: imgproxy
        securityContext: {runAsUser: 65534, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 50m, memory: 64Mi}}
        envFrom: [{secretRef: {name: imgproxy-env}}]
        startupProbe: {httpGet: {path: /health, port: 5001}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}
        lifecycle: {preStop: {sleep: {seconds: 3}}}
---
apiVersion: v1
kind: Service
metadata: {name: imgproxy}
spec:
  clusterIP: 10.43.0.125
  internalTrafficPolicy: Local
  selector: {app: imgproxy}
  ports: [{port: 5001}]
