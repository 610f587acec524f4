apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  serviceName: postgres
  replicas: 3
  ordinals: {start: 1}
  # Otherwise the second pod waits for the first, which is not ready without a leader.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector: {matchLabels: {app: postgres}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: garden, accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
  template:
    metadata:
      labels: {app: postgres}
      annotations: {kubectl.kubernetes.io/default-container: postgres}
    spec:
      # A stop includes a checkpoint and a switchover.
      terminationGracePeriodSeconds: 120
      # The pod belongs to its volume's node, also if that is down or its disk is full.
      tolerations:
      - {key: node.kubernetes.io/disk-pressure, operator: Exists}
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: postgres}}}
      containers:
      - name: postgres
        image: gardenos/postgres:15
        imagePullPolicy: Never
        command: [bash, /start/start-postgres]
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        # A limit on the CPU would also delay the renewal of the lease.
        resources: {requests: {cpu: 250m, memory: 512Mi}}
        env:
        - {name: PATRONI_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: PATRONI_RESTAPI_CONNECT_ADDRESS, value: "$(PATRONI_NAME):8008"}
        - {name: PATRONI_POSTGRESQL_CONNECT_ADDRESS, value: "$(PATRONI_NAME):5432"}
        # Each member checks the HAProxy of its own node.
        - {name: GARDEN_PROXIES, value: "haproxy:5000"}
        # Only rollouts and evictions use the readiness. HAProxy asks the agents itself.
        readinessProbe: {httpGet: {scheme: HTTPS, path: /readiness, port: 8008}, periodSeconds: 2, timeoutSeconds: 3}
        livenessProbe: {httpGet: {scheme: HTTPS, path: /liveness, port: 8008}, timeoutSeconds: 5, failureThreshold: 12}
        volumeMounts:
        - {name: data, mountPath: /var/lib/postgresql/data}
        - {name: config, mountPath: /etc/gardenos/agent}
        - {name: certs, mountPath: /etc/gardenos/certs}
        - {name: passwords, mountPath: /etc/gardenos/passwords}
        - {name: pgpass, mountPath: /run/gardenos}
        - {name: socket, mountPath: /var/run/postgresql}
        - {name: shm, mountPath: /dev/shm}
        - {name: tmp, mountPath: /tmp}
        - {name: start, mountPath: /start}
        - {name: first-start, mountPath: /first-start}
      volumes:
      - {name: config, secret: {secretName: postgres-config, defaultMode: 0440}}
      - {name: certs, secret: {secretName: postgres-certs, defaultMode: 0440}}
      - {name: passwords, secret: {secretName: passwords, defaultMode: 0440}}
      - {name: pgpass, emptyDir: {medium: Memory}}
      - {name: socket, emptyDir: {medium: Memory}}
      - {name: shm, emptyDir: {medium: Memory}}
      - {name: tmp, emptyDir: {}}
      - {name: start, configMap: {name: start-postgres}}
      - {name: first-start, secret: {secretName: first-start, optional: true, defaultMode: 0440}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: postgres}
spec:
  minAvailable: 2
  selector: {matchLabels: {app: postgres}}
---
apiVersion: v1
kind: Service
metadata: {name: postgres-1}
spec:
  clusterIP: 10.43.0.111
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: postgres-1}
  ports: [{name: sql, port: 5432}, {name: rest, port: 8008}]
---
apiVersion: v1
kind: Service
metadata: {name: postgres-2}
spec:
  clusterIP: 10.43.0.112
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: postgres-2}
  ports: [{name: sql, port: 5432}, {name: rest, port: 8008}]
---
apiVersion: v1
kind: Service
metadata: {name: postgres-3}
spec:
  clusterIP: 10.43.0.113
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: postgres-3}
  ports: [{name: sql, port: 5432}, {name: rest, port: 8008}]
