apiVersion: apps/v1
kind: Deployment
metadata: {name: studio}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app: studio}}
  template:
    metadata: {labels: {app: studio}}
    spec:
      # By default, a pod stays on a lost node for five minutes.
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      containers:
      - name: studio
        image: studio
        securityContext: {runAsUser: 65534, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 50m, memory: 256Mi}}
        envFrom: [{secretRef: {name: studio-env}}]
        startupProbe: {httpGet: {path: /api/platform/profile, port: 3000}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}
        volumeMounts: [{name: snippets, mountPath: /app/snippets}]
      # A local volume would tie Studio to one node, so saved queries last only as long as the pod.
      volumes: [{name: snippets, emptyDir: {}}]
---
apiVersion: v1
kind: Service
metadata: {name: studio}
spec:
  clusterIP: 10.43.0.128
  selector: {app: studio}
  ports: [{port: 3000}]
