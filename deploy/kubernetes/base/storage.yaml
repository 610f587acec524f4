# K3s's own class deletes a volume together with its claim, and so with the namespace.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: garden
  # fsGroup has no effect on the default type, hostPath.
  annotations: {defaultVolumeType: local}
provisioner: rancher.io/local-path
reclaimPolicy: Retain
volumeBindingMode: WaitForFirstConsumer
