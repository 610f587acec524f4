# GardenOS on three servers. ./prepare copies this overlay, and adds the images, settings and generated files of
# ../../gardenos-prod. Each node has the whole path of a request, so that none crosses a Service to a lost node.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../base, gateway.yaml, auth.yaml, rest.yaml, storage.yaml, meta.yaml, realtime.yaml, studio.yaml]
components: [../pods]
patches:
- path: cluster.yaml
- target: {kind: DaemonSet|Deployment}
  patch: |
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: any}
    spec:
      template:
        spec:
          hostAliases:
          - {ip: 10.43.0.121, hostnames: [gateway]}
          - {ip: 10.43.0.122, hostnames: [auth]}
          - {ip: 10.43.0.123, hostnames: [rest]}
          - {ip: 10.43.0.124, hostnames: [storage]}
          - {ip: 10.43.0.125, hostnames: [imgproxy]}
          - {ip: 10.43.0.126, hostnames: [meta]}
          - {ip: 10.43.0.127, hostnames: [realtime]}
          - {ip: 10.43.0.128, hostnames: [studio]}
# Like Compose's depends_on. These services exit without a database, and Kubernetes would restart them ever later.
- target: {kind: DaemonSet|Deployment, name: rest|storage|meta|realtime}
  patch: |
    - op: add
      path: /spec/template/spec/initContainers
      value:
      - name: await-primary
        image: gardenos/haproxy:1
        imagePullPolicy: Never
        command: [sh, -c, "trap exit TERM; until curl -fsm 2 -o /dev/null http://haproxy:8405/writable; do sleep 1; done"]
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
