# See docs/guides/kubernetes-volumes.md. In the parent chart, these values are under `csi`.

enabled: false

# The tenant whose volumes the driver serves. It cannot be changed.
tenant: ""
# A Secret that you create, with the tenant's own API key as `key`, and the cluster's `ca.pem`.
secretName: holdfast-csi
# The metadata nodes, with commas. By default, this release's Service in the domain cluster.local.
address: ""

# Each installation in a Kubernetes cluster needs its own name. Neither value can be changed.
driverName: csi.holdfast
kubeletDir: /var/lib/kubelet

# The image of Holdfast. Helm does not pass the parent chart's on.
image:
  repository: holdfast
  tag: ""  # The chart's appVersion by default.
  pullPolicy: IfNotPresent
  pullSecrets: []

storageClass:
  # With an empty name, the class is left out.
  name: holdfast
  # Kubernetes does not let these two change, unless you delete the class first.
  reclaimPolicy: Delete
  parameters: {}
  mountOptions: []

# Needs the VolumeSnapshot definitions and the snapshot controller in your Kubernetes cluster.
snapshots:
  enabled: true
  className: holdfast
  deletionPolicy: Delete

controller:
  resources:
    requests: {cpu: 100m, memory: 192Mi}
  priorityClassName: system-cluster-critical
  annotations: {}
  affinity: {}
  nodeSelector: {}
  tolerations: []

# Except for `resources`, these apply to the mounter as well.
node:
  resources:
    requests: {cpu: 50m, memory: 192Mi}
  priorityClassName: system-node-critical
  annotations: {}
  affinity: {}
  nodeSelector: {kubernetes.io/os: linux}
  tolerations: [{operator: Exists}]

mounter:
  # Whether an upgrade replaces the mounters, one node at a time. Otherwise you delete their pods.
  rollingUpdate: true
  # How long a stopped mounter waits for the next one to take its mounts over.
  handoverSeconds: 300
  # For all mounts of a node together. Reaching a memory limit would kill them all. During a
  # handover, the node needs room for these requests twice.
  resources:
    requests: {cpu: 500m, memory: 1Gi}

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v5.3.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v1.14.0
  # Version 8.2.0 leaks a snapshot that is deleted while its creation is being retried.
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.14.0
  resources:
    requests: {cpu: 10m, memory: 32Mi}
