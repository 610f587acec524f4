# What GardenOS changes in the base.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  template:
    spec:
      initContainers:
      # Serves the data directory to the backup jobs, which find the primary themselves.
      - name: pgbackrest
        restartPolicy: Always
        image: gardenos/postgres:15
        imagePullPolicy: Never
        command:
        - pgbackrest
        - --config=/etc/gardenos/agent/pgbackrest.conf
        - --tls-server-address=0.0.0.0
        - --tls-server-ca-file=/etc/gardenos/certs/ca.crt
        - --tls-server-cert-file=/etc/gardenos/certs/server.crt
        - --tls-server-key-file=/etc/gardenos/certs/server.key
        - --tls-server-auth=postgres-1=gardenos
        - server
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        volumeMounts:
        - {name: data, mountPath: /var/lib/postgresql/data, readOnly: true}
        - {name: config, mountPath: /etc/gardenos/agent}
        - {name: certs, mountPath: /etc/gardenos/certs}
        - {name: socket, mountPath: /var/run/postgresql}
        - {name: tmp, mountPath: /tmp}
      containers:
      - name: postgres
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
