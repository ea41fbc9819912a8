{{- $component := list . "rollout" }}
{{- $name := include "holdfast.name" $component }}
{{- $sets := list }}
{{- $pods := list }}
{{- range $kind, $count := dict "metanode" (len .Values.metanode.ids) "datanode" .Values.datanode.replicas }}
{{- $sets = append $sets (include "holdfast.name" (list $ $kind)) }}
{{- range until (int $count) }}
{{- $pods = append $pods (printf "%s-%d" (last $sets) .) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ toJson $sets }}}
  - {apiGroups: [apps], resources: [statefulsets/status], verbs: [patch], resourceNames: {{ toJson $sets }}}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  # The pod is ready when the rollout is complete, so `helm --wait` waits for that.
  progressDeadlineSeconds: 604800
  selector:
    matchLabels:
      {{- include "holdfast.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" $component | nindent 8 }}
    spec:
      {{- $checksum := include "holdfast.valuesChecksum" . }}
      {{- include "holdfast.scriptPod" (list . "rollout" .Release.Namespace .Release.Name "run" $checksum) | nindent 6 }}
          readinessProbe:
            exec: {command: [test, -e, /run/holdfast/rolled-out]}
            timeoutSeconds: 5
