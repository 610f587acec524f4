# What GardenOS changes in the base.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  template:
    spec:
      initContainers:
      # An earlier agent would ignore garden.backup, and so stop archiving. This halts its rollout at the first pod.
      - name: needs-a-new-image
        image: gardenos/postgres:15
        imagePullPolicy: Never
        command: [gardenctl, backup, list, --help]
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      containers:
      - name: postgres
        envFrom: [{secretRef: {name: postgres-env}}]
        volumeMounts:
        - {mountPath: /etc/gardenos/passwords, $patch: delete}
        - {name: scripts, mountPath: /gardenos/scripts}
        - {name: files, mountPath: /files}
      volumes:
      - {name: passwords, $patch: delete}
      - {name: scripts, secret: {secretName: scripts, defaultMode: 0550}}
      # Uploaded files on their way from a backup to the bucket.
      - {name: files, emptyDir: {}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  template:
    spec:
      containers:
      - name: etcd
        envFrom: [{secretRef: {name: etcd-env}}]
---
apiVersion: v1
kind: Service
metadata: {name: haproxy}
spec:
  ports: [{name: services, port: 5010}, {name: health, port: 8405}]
