apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  serviceName: etcd
  replicas: 3
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector: {matchLabels: {app: etcd}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: garden, accessModes: [ReadWriteOnce], resources: {requests: {storage: 4Gi}}}
  template:
    metadata: {labels: {app: etcd}}
    spec:
      # The pod belongs to its volume's node, also if that is down or its disk is full.
      tolerations:
      - {key: node.kubernetes.io/disk-pressure, operator: Exists}
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: etcd}}}
      containers:
      - name: etcd
        image: gardenos/etcd:1
        # A public registry may have somebody else's image under this name.
        imagePullPolicy: Never
        command: [bash, /scripts/start-etcd]
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {requests: {cpu: 100m, memory: 128Mi}}
        env:
        - {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: ETCD_DATA_DIR, value: /var/lib/etcd/member}
        - {name: ETCD_INITIAL_CLUSTER, value: "etcd-1=https://etcd-1:2380,etcd-2=https://etcd-2:2380,etcd-3=https://etcd-3:2380"}
        - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "https://$(ETCD_NAME):2379"}
        - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "https://$(ETCD_NAME):2380"}
        - {name: ETCD_LISTEN_CLIENT_URLS, value: "https://0.0.0.0:2379"}
        - {name: ETCD_LISTEN_PEER_URLS, value: "https://0.0.0.0:2380"}
        - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381"}
        - {name: ETCD_AUTO_COMPACTION_MODE, value: periodic}
        - {name: ETCD_AUTO_COMPACTION_RETENTION, value: 1h}
        - {name: ETCD_LOGGER, value: zap}
        - {name: ETCD_CLIENT_CERT_AUTH, value: "true"}
        - {name: ETCD_TRUSTED_CA_FILE, value: /etc/gardenos/certs/ca.crt}
        - {name: ETCD_CERT_FILE, value: /etc/gardenos/certs/$(ETCD_NAME).crt}
        - {name: ETCD_KEY_FILE, value: /etc/gardenos/certs/$(ETCD_NAME).key}
        - {name: ETCD_PEER_CLIENT_CERT_AUTH, value: "true"}
        - {name: ETCD_PEER_TRUSTED_CA_FILE, value: $(ETCD_TRUSTED_CA_FILE)}
        - {name: ETCD_PEER_CERT_FILE, value: $(ETCD_CERT_FILE)}
        - {name: ETCD_PEER_KEY_FILE, value: $(ETCD_KEY_FILE)}
        # A peer connects from its pod's address, but its name has that of its Service. The CA is still verified.
        - {name: ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION, value: "true"}
        - {name: ETCDCTL_CACERT, value: $(ETCD_TRUSTED_CA_FILE)}
        - {name: ETCDCTL_CERT, value: $(ETCD_CERT_FILE)}
        - {name: ETCDCTL_KEY, value: $(ETCD_KEY_FILE)}
        readinessProbe: {httpGet: {path: /health, port: 2381}, periodSeconds: 3, timeoutSeconds: 3}
        volumeMounts:
        - {name: data, mountPath: /var/lib/etcd}
        - {name: certs, mountPath: /etc/gardenos/certs}
        - {name: scripts, mountPath: /scripts}
        - {name: first-start, mountPath: /first-start}
      volumes:
      - {name: certs, secret: {secretName: etcd-certs, defaultMode: 0440}}
      - {name: scripts, configMap: {name: start-etcd}}
      - {name: first-start, secret: {secretName: first-start, optional: true, items: [{key: namespace, path: namespace}]}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: etcd}
spec:
  minAvailable: 2
  selector: {matchLabels: {app: etcd}}
---
apiVersion: v1
kind: Service
metadata: {name: etcd-1}
spec:
  clusterIP: 10.43.0.101
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: etcd-1}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
---
apiVersion: v1
kind: Service
metadata: {name: etcd-2}
spec:
  clusterIP: 10.43.0.102
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: etcd-2}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
---
apiVersion: v1
kind: Service
metadata: {name: etcd-3}
spec:
  clusterIP: 10.43.0.103
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: etcd-3}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
