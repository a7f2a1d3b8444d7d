# The volumes of the nodes in a cluster of eks.yaml: kubectl apply -f storage.yaml
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: meridian
provisioner: ebs.csi.aws.com
parameters: { type: gp3, encrypted: "true" }
# A volume stays in its zone, so it is created where its pod was placed.
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
