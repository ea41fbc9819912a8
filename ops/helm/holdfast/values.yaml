# The chart mounts Secrets that `holdfast init` writes: see docs/operations/containers.md.

image:
  repository: holdfast
  tag: ""  # The chart's appVersion by default.
  pullPolicy: IfNotPresent
  pullSecrets: []

# The same as `domain` in the cluster file.
clusterDomain: cluster.local

# Keeps two nodes of one kind off the same Kubernetes node. Turn it off only to try the chart out.
antiAffinity: true

# Encrypts flash and metadata at rest. It cannot be changed after the first start.
encryption: false

# Serves metrics on the port `metrics`, to callers with metrics.token of the operator's Secret.
metrics: false

identity:
  # The issuer URL of this Kubernetes cluster. With it, roles can trust its service accounts.
  kubernetesIssuer: ""

metanode:
  # The Raft id of each pod, in the order of their ordinals. To add a node, append an unused id.
  # A pod that has lost its disk keeps its id, and rejoins by itself.
  ids: [1, 2, 3]
  # The members 1 to N bootstrap the cluster, and all others join. It cannot be changed.
  bootstrapCount: 3
  storage: 20Gi
  storageClassName: ""
  # Takes scheduled backups onto the leader's volume.
  backups: true
  # How long a node must have been ready before a rollout stops the next one.
  minReadySeconds: 10
  # Further settings of docs/reference/configuration.md, such as {nodes: {out_after_ms: 10m}}.
  settings: {}
  resources:
    requests: {cpu: "1", memory: 1Gi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: ""
  podAnnotations: {}
  extraVolumes: []
  extraVolumeMounts: []

datanode:
  replicas: 6
  arenaMiB: 16384
  # With 0, nodes have no flash, and the cluster has no volumes. It cannot be changed.
  flashMiB: 102400
  # The pod requests this much memory besides its arena. Under a memory limit, 10,000 clients need
  # 700 MiB of it, and 21 GiB with RDMA (docs/operations/sizing.md).
  overheadMiB: 1024
  storageClassName: ""
  # How long a node must have been ready before a rollout stops the next one.
  minReadySeconds: 60
  settings: {}
  # What is set here takes precedence over the computed memory request.
  resources:
    requests: {cpu: "2"}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: ""
  podAnnotations: {}
  extraVolumes: []
  extraVolumeMounts: []

# Puts data nodes on the host's network and gives them an RDMA device. RDMA is not encrypted.
rdma:
  enabled: false
  # The resource that your RDMA device plugin offers.
  resource: rdma/hca_shared_devices_a
  # The gateways that also get a device and may lock memory, such as [s3, grpc].
  gateways: []
  # Turn it off if gatewayPods.podAnnotations attaches them to the RDMA network.
  gatewayHostNetwork: true

# A gateway with 0 replicas is left out. `args` are further options of `holdfast gateway NAME`.
# Each gateway also takes `serviceAnnotations`.
gateways:
  grpc: {replicas: 0, serviceType: ClusterIP, args: []}
  s3: {replicas: 0, serviceType: ClusterIP, args: []}
  # It sends clients to the S3 gateway's Service, unless `args` has another --s3-url.
  iceberg: {replicas: 0, serviceType: ClusterIP, args: []}
  console: {replicas: 0, serviceType: ClusterIP, args: []}
  vectors: {replicas: 0, serviceType: ClusterIP, args: []}
  kafka: {replicas: 0, serviceType: ClusterIP, args: []}
  sql: {replicas: 0, serviceType: ClusterIP, args: []}
  # At most one. Other sites and the metadata nodes must reach its Service, as with LoadBalancer.
  site: {replicas: 0, serviceType: ClusterIP, args: []}

gatewayPods:
  resources:
    requests: {cpu: "1", memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: ""
  podAnnotations: {}
  extraVolumes: []
  extraVolumeMounts: []
  # Before an upgrade, a pod with the same volumes checks each gateway that has `args` or extra
  # volumes. Turn it off if that pod cannot get the files, as with a ReadWriteOnce claim or an
  # injected secret.
  checkStart: true

# Scheduled exports of volumes, each a CronJob with the resources and placement of gatewayPods:
#   datasets:
#     url: s3://backups/datasets
#     schedule: "0 */6 * * *"
#     maxAge: 12h                  # The cluster reports the export once it is older.
#     secretName: export-datasets  # HOLDFAST_EXPORT_KEY, and the credentials of the store
# Each also takes `volume` (by default its name), `keep` (7), `serviceAccountName`, `extraVolumes`
# and `extraVolumeMounts`.
exports: {}

# Further options of `holdfast validate`, which `helm test` runs.
validateArgs: []

# The CSI driver, which gives volumes to pods. charts/csi/values.yaml describes its values.
csi:
  enabled: false
