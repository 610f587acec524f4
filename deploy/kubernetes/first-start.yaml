# The permission to create the database, once. ./prepare applies it, and base/start-postgres uses it up.
# Never add this file to a Kustomization.
apiVersion: v1
kind: ServiceAccount
metadata: {name: first-start}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: first-start}
rules: [{apiGroups: [""], resources: [secrets], resourceNames: [first-start], verbs: [delete]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: first-start}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: first-start}
subjects: [{kind: ServiceAccount, name: first-start}]
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: first-start
  annotations: {kubernetes.io/service-account.name: first-start}
