{{/* Unless it says otherwise, a template takes a list of the root context and a role. */}}

{{- define "csi.labels" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: csi-{{ last . }}
{{- end }}

{{- define "csi.metadata" -}}
name: {{ (first .).Release.Name }}-csi-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "csi.labels" . | nindent 2 }}
{{- end }}

{{/* A workload's selector, and its template up to the pod's own fields. */}}
{{- define "csi.pods" -}}
{{- $values := (first .).Values }}
{{- $isController := eq (last .) "controller" }}
{{- $pods := ternary $values.controller $values.node $isController -}}
selector:
  matchLabels:
    {{- include "csi.labels" . | nindent 4 }}
template:
  metadata:
    labels:
      {{- include "csi.labels" . | nindent 6 }}
    annotations: {{ toJson $pods.annotations }}
  spec:
    automountServiceAccountToken: {{ $isController }}
    enableServiceLinks: false
    priorityClassName: {{ $pods.priorityClassName | quote }}
    affinity: {{ toJson $pods.affinity }}
    nodeSelector: {{ toJson $pods.nodeSelector }}
    tolerations: {{ toJson $pods.tolerations }}
    {{- with $values.image.pullSecrets }}
    imagePullSecrets:
      {{- range . }}
      - name: {{ . | quote }}
      {{- end }}
    {{- end }}
{{- end }}

{{/* Holdfast's container. It ends with the arguments, so that a role can add its own. */}}
{{- define "csi.container" -}}
{{- $root := first . }}
{{- $values := $root.Values }}
{{- $service := printf "%s-metanode.%s.svc.cluster.local:7300" $root.Release.Name $root.Release.Namespace -}}
name: {{ last . }}
image: "{{ $values.image.repository }}:{{ $values.image.tag | default $root.Chart.AppVersion }}"
imagePullPolicy: {{ $values.image.pullPolicy }}
# Root without capabilities cannot enter the working directory of the image.
workingDir: /
resources: {{ toJson (get $values (last .)).resources }}
args:
  - csi
  - {{ last . }}
  - {{ printf "--address=%s" ($values.address | default $service) | quote }}
  - --ca-cert=/etc/holdfast/secrets/ca.pem
  - --deadline=30s
  {{- if ne (last .) "mounter" }}
  - {{ printf "--tenant=%s" (required "csi.tenant must name the driver's tenant" $values.tenant) | quote }}
  - --key=file:/etc/holdfast/secrets/key
  - --driver-name={{ $values.driverName }}
  - --socket=/csi/csi.sock
  {{- end }}
{{- end }}

{{/*
Takes the root context. It is empty if the mounters are left to the operator, or if one runs without a
handover, whose mounts would end with it.
*/}}
{{- define "csi.mayReplaceMounters" -}}
{{- $may := and .Values.mounter.rollingUpdate .Values.mounter.handoverSeconds }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (eq (get $labels "app.kubernetes.io/component") "csi-mounter") }}
{{- $arguments := join " " (first .spec.containers).args }}
{{- if not (contains "--handover=" $arguments) }}
{{- fail (printf "the mounter %s is older than 0.4.0: drain its node, and delete the pod" .metadata.name) }}
{{- else if not (regexMatch "--handover=[1-9]" $arguments) }}
{{- $may = false }}
{{- end }}
{{- end }}
{{- end }}
{{- if $may }}true{{ end }}
{{- end }}

{{/* Takes the root context and a sidecar's name. It too ends with the arguments. */}}
{{- define "csi.sidecar" -}}
{{- $sidecars := (first .).Values.sidecars -}}
name: {{ last . }}
image: {{ get $sidecars (last .) | quote }}
resources: {{ toJson $sidecars.resources }}
{{ include "csi.unprivileged" . }}
volumeMounts:
  - {name: sockets, mountPath: /csi}
  {{- if eq (last .) "registrar" }}
  - {name: registration, mountPath: /registration}
  {{- end }}
args:
  - --csi-address=/csi/csi.sock
{{- end }}

{{- define "csi.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
{{- end }}
