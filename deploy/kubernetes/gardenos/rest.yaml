apiVersion: apps/v1
kind: DaemonSet
metadata: {name: rest}
spec:
  selector: {matchLabels: {app: rest}}
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: rest}}
    spec:
      containers:
      - name: rest
        image: rest
        securityContext: {runAsUser: 65534, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 50m, memory: 64Mi}}
        envFrom: [{secretRef: {name: rest-env}}]
        # After a failover, /ready fails for longer than requests do, so it is only asked at the start.
        startupProbe: {httpGet: {path: /ready, port: 3001}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}
        lifecycle: {preStop: {sleep: {seconds: 3}}}
        volumeMounts:
        - {name: config, mountPath: /etc/gardenos/rest}
        - {name: certs, mountPath: /etc/gardenos/certs}
      volumes:
      - {name: config, secret: {secretName: rest-config, defaultMode: 0440}}
      - {name: certs, secret: {secretName: clients-certs}}
---
apiVersion: v1
kind: Service
metadata: {name: rest}
spec:
  clusterIP: 10.43.0.123
  internalTrafficPolicy: Local
  selector: {app: rest}
  ports: [{port: 3000}]
