apiVersion: apps/v1
kind: DaemonSet
metadata: {name: auth}
spec:
  selector: {matchLabels: {app: auth}}
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: auth}}
    spec:
      initContainers:
      # Auth's migrations have no lock. This container takes one before Auth starts, and keeps it until Auth listens.
      - name: take-turn
        restartPolicy: Always
        image: gardenos/postgres:15
        imagePullPolicy: Never
        command: [/gardenos/scripts/job, auth-turn]
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        startupProbe: {exec: {command: [test, -e, /tmp/turn]}, periodSeconds: 1, failureThreshold: 3600}
        volumeMounts:
        - {name: config, mountPath: /etc/gardenos/auth}
        - {name: certs, mountPath: /etc/gardenos/certs}
        - {name: scripts, mountPath: /gardenos/scripts}
        - {name: tmp, mountPath: /tmp}
      containers:
      - name: auth
        image: auth
        securityContext: {runAsUser: 65534, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 50m, memory: 64Mi}}
        envFrom: [{secretRef: {name: auth-env}}]
        args: [auth, --config, /etc/gardenos/auth/auth.env]
        # Half of the pool that a single copy has; see ./prepare for the sum.
        env:
        - {name: GOTRUE_DB_MAX_POOL_SIZE, value: "10"}
        - {name: GOTRUE_DB_MAX_IDLE_POOL_SIZE, value: "10"}
        startupProbe: {httpGet: {path: /health, port: 9999}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}
        lifecycle: {preStop: {sleep: {seconds: 3}}}
        volumeMounts:
        - {name: config, mountPath: /etc/gardenos/auth}
        - {name: certs, mountPath: /etc/gardenos/certs}
      volumes:
      - {name: config, secret: {secretName: auth-config, defaultMode: 0440}}
      - {name: certs, secret: {secretName: clients-certs}}
      - {name: scripts, secret: {secretName: scripts, defaultMode: 0550}}
      - {name: tmp, emptyDir: {medium: Memory}}
---
apiVersion: v1
kind: Service
metadata: {name: auth}
spec:
  clusterIP: 10.43.0.122
  internalTrafficPolicy: Local
  selector: {app: auth}
  ports: [{port: 9999}]
