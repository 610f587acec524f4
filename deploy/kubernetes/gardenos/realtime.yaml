# One copy, because a second one would delete the subscriptions of the first.
apiVersion: apps/v1
kind: Deployment
metadata: {name: realtime}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app: realtime}}
  template:
    metadata: {labels: {app: realtime}}
    spec:
      # By default, a pod stays on a lost node for five minutes.
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      containers:
      - name: realtime
        image: realtime
        securityContext: {runAsUser: 65534, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 50m, memory: 256Mi}}
        envFrom: [{secretRef: {name: realtime-env}}]
        # The steps of the image's entrypoint, which needs root in earlier versions.
        command:
        - bash
        - -ec
        - ulimit -Sn "$RLIMIT_NOFILE"; /app/bin/migrate; /app/bin/realtime eval 'Realtime.Release.seeds(Realtime.Repo)'; exec /app/bin/server
        startupProbe: {tcpSocket: {port: 4000}, periodSeconds: 2, failureThreshold: 300}
---
apiVersion: v1
kind: Service
metadata: {name: realtime}
spec:
  clusterIP: 10.43.0.127
  selector: {app: realtime}
  ports: [{port: 4000}]
