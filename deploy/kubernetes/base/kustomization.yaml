# Three members, three etcd and HAProxy, for Kubernetes 1.31 or later. ../prepare copies this base, and adds the Secrets
# that it names. There is no Namespace here, because `kubectl delete -k` would delete the claims with it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [storage.yaml, etcd.yaml, postgres.yaml, haproxy.yaml, network.yaml]
components: [../pods]
configMapGenerator:
- {name: start-etcd, files: [start-etcd]}
- {name: start-postgres, files: [start-postgres]}
