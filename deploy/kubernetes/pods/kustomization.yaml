# What all pods that serve requests have in common.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
- target: {kind: StatefulSet|DaemonSet|Deployment}
  patch: |
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: any}
    spec:
      template:
        spec:
          # The cluster's DNS may be lost together with the leader. So our names have the fixed addresses of their
          # Services, and other names go to the node's resolver.
          dnsPolicy: Default
          hostAliases:
          - {ip: 10.43.0.101, hostnames: [etcd-1]}
          - {ip: 10.43.0.102, hostnames: [etcd-2]}
          - {ip: 10.43.0.103, hostnames: [etcd-3]}
          - {ip: 10.43.0.111, hostnames: [postgres-1]}
          - {ip: 10.43.0.112, hostnames: [postgres-2]}
          - {ip: 10.43.0.113, hostnames: [postgres-3]}
          - {ip: 10.43.0.120, hostnames: [haproxy]}
          # The kubelet evicts all other pods from a nearly full disk, which frees none of the database.
          priorityClassName: system-cluster-critical
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            fsGroup: 15432
            # Otherwise each start opens the data directory to the group.
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
