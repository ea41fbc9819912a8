{{- if .Values.enabled }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: {{ .Values.driverName | quote }}}
spec:
  attachRequired: false
  # The kubelet then repeats NodePublishVolume, which tells it of a mount that has died.
  requiresRepublish: true
  # The driver applies fsGroup itself. The kubelet would change every file before a pod could start.
  fsGroupPolicy: None
  volumeLifecycleModes: [Persistent]
{{- $class := .Values.storageClass }}
{{- if $class.name }}
{{- with lookup "storage.k8s.io/v1" "StorageClass" "" $class.name }}
{{- if or (ne .reclaimPolicy $class.reclaimPolicy) (ne (toJson (.parameters | default dict)) (toJson ($class.parameters | default dict))) }}
{{- fail (printf "the parameters and the reclaimPolicy of a StorageClass cannot change: first run `kubectl delete storageclass %s`, which keeps its claims" $class.name) }}
{{- end }}
{{- end }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: {{ $class.name | quote }}}
provisioner: {{ .Values.driverName | quote }}
allowVolumeExpansion: true
reclaimPolicy: {{ $class.reclaimPolicy }}
{{- with $class.parameters }}
parameters: {{ toJson . }}
{{- end }}
mountOptions: {{ toJson $class.mountOptions }}
{{- end }}
{{- if .Values.snapshots.enabled }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: {{ .Values.snapshots.className | quote }}}
driver: {{ .Values.driverName | quote }}
deletionPolicy: {{ .Values.snapshots.deletionPolicy }}
{{- end }}
{{- end }}
