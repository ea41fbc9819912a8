# The rig's values of the chart: three nodes of each kind and every gateway, on one small machine.
antiAffinity: false
encryption: true
metrics: true
identity: {kubernetesIssuer: "https://kubernetes.default.svc.cluster.local"}
metanode:
  storage: 1Gi
  minReadySeconds: 0
  resources: &small {requests: {cpu: 10m, memory: 64Mi}}
  settings: {nodes: {down_after_ms: 30s, out_after_ms: 30m}, raft: {election_ticks: 30}}
datanode:
  replicas: 3
  arenaMiB: 64
  flashMiB: 512
  minReadySeconds: 0
  resources: *small
  # Each pod stands for a machine, so that data can have several copies.
  settings: {host: "@POD_NAME@"}
gateways:
  grpc: {replicas: 1}
  s3: {replicas: 1}
  iceberg: {replicas: 1}
  console: {replicas: 1}
  vectors: {replicas: 1}
  kafka: {replicas: 1}
  sql: {replicas: 1}
  site: {replicas: 1}
gatewayPods: {resources: *small}
validateArgs: [--deadline=30s, --duration=0, --json]
csi:
  controller: {resources: *small}
  node: {resources: *small}
  mounter: {resources: *small}
  sidecars:
    provisioner: localhost/provisioner:1
    resizer: localhost/resizer:1
    snapshotter: localhost/snapshotter:1
    registrar: localhost/registrar:1
