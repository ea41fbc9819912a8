{{/* Unless it says otherwise, a template takes a list of the root context and a component. */}}
{{/* With --reuse-values, a value that an earlier chart lacked is absent, even if it has a default. */}}

{{- define "holdfast.name" -}}
{{ (first .).Release.Name }}-{{ last . }}
{{- end }}

{{/* The DNS name of a component's Service. `holdfast init` issues certificates for it. */}}
{{- define "holdfast.host" -}}
{{- $root := first . -}}
{{ include "holdfast.name" . }}.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
{{- end }}

{{- define "holdfast.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "holdfast.metadata" -}}
name: {{ include "holdfast.name" . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "holdfast.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ (first .).Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* Takes the root context. Returns the addresses of the first metadata nodes, with commas. */}}
{{- define "holdfast.members" -}}
{{- $host := include "holdfast.host" (list . "metanode") }}
{{- range $ordinal := until (int .Values.metanode.bootstrapCount) }}
{{- if $ordinal }},{{ end }}{{ $.Release.Name }}-metanode-{{ $ordinal }}.{{ $host }}:7300
{{- end }}
{{- end }}

{{/* Takes a prefix and a map. Helm's toToml would write whole numbers as floats. */}}
{{- define "holdfast.toml" -}}
{{- $prefix := first . }}
{{- range $key, $value := last . }}
{{- if kindIs "map" $value }}
{{- include "holdfast.toml" (list (printf "%s%s." $prefix $key) $value) }}
{{- else if not (kindIs "invalid" $value) }}
{{ $prefix }}{{ $key }} = {{ include "holdfast.tomlValue" $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes any value. Returns it as TOML on one line. */}}
{{- define "holdfast.tomlValue" -}}
{{- $items := list }}
{{- if kindIs "map" . }}
{{- range $key, $value := . }}
{{- $items = append $items (printf "%s = %s" (toJson $key) (include "holdfast.tomlValue" $value)) }}
{{- end }}
{{- printf "{%s}" (join ", " $items) }}
{{- else if kindIs "slice" . }}
{{- range . }}
{{- $items = append $items (include "holdfast.tomlValue" .) }}
{{- end }}
{{- printf "[%s]" (join "," $items) }}
{{- else }}
{{- toJson . }}
{{- end }}
{{- end }}

{{/* Takes a list, or nothing. Returns its items as further lines of a YAML list. */}}
{{- define "holdfast.items" -}}
{{- with . }}{{ toYaml . }}{{ end }}
{{- end }}

{{/* Takes the root context. Returns, as YAML, the settings that both kinds of node have. */}}
{{- define "holdfast.nodeSettings" -}}
tls:
  certificate: /etc/holdfast/secrets/tls.crt
  key: /etc/holdfast/secrets/tls.key
  ca_file: /etc/holdfast/secrets/ca.pem
{{- if .Values.encryption }}
encryption: {key_file: /etc/holdfast/secrets/encryption.key}
{{- end }}
{{- if .Values.metrics }}
metrics: {listen: "0.0.0.0:9400", token: "file:/etc/holdfast/secrets/metrics.token"}
{{- end }}
{{- end }}

{{/* Takes the root context, and the values that place the pod. */}}
{{- define "holdfast.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with (first .).Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
nodeSelector: {{ toJson (last .).nodeSelector }}
tolerations: {{ toJson (last .).tolerations }}
{{- end }}

{{/* Takes the root context, and whether the container locks memory for RDMA. */}}
{{- define "holdfast.container" -}}
{{- $image := (first .).Values.image -}}
image: "{{ $image.repository }}:{{ $image.tag | default (first .).Chart.AppVersion }}"
imagePullPolicy: {{ $image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
  {{- if last . }}
    add: [IPC_LOCK]
  # Kubernetes gives added capabilities only to root.
  runAsNonRoot: false
  runAsUser: 0
  {{- end }}
{{- end }}

{{/*
Takes the values of a pod. Returns the last of its container's volume mounts: a temporary folder,
because the root is read-only, and the extra ones. One of those can replace that folder.
*/}}
{{- define "holdfast.lastMounts" -}}
{{- $paths := list }}
{{- range .extraVolumeMounts }}{{ $paths = append $paths (clean (toString .mountPath)) }}{{ end }}
{{- if not (has "/tmp" $paths) }}- {name: holdfast-tmp, mountPath: /tmp}{{ end }}
{{ include "holdfast.items" .extraVolumeMounts }}
{{- end }}

{{/* Takes the values of a pod. Returns the volumes of those mounts. */}}
{{- define "holdfast.lastVolumes" -}}
- {name: holdfast-tmp, emptyDir: {}}
{{ include "holdfast.items" .extraVolumes }}
{{- end }}

{{- define "holdfast.secretVolume" -}}
name: secrets
secret: {secretName: {{ include "holdfast.name" . }}, defaultMode: 288} # 0440
{{- end }}

{{- define "holdfast.antiAffinity" -}}
{{- if (first .).Values.antiAffinity -}}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            {{- include "holdfast.selector" . | nindent 12 }}
{{- end }}
{{- end }}

{{/* Takes a component's values, and the chart's own affinity as YAML, to which theirs is added. */}}
{{- define "holdfast.scheduling" -}}
{{- $values := first . }}
{{- $affinity := deepCopy ($values.affinity | default dict) }}
{{- range $kind, $terms := dig "affinity" "podAntiAffinity" dict (fromYaml (last .)) }}
{{- $given := $affinity.podAntiAffinity | default dict }}
{{- $_ := set $affinity "podAntiAffinity" (set $given $kind (concat $terms (get $given $kind | default list))) }}
{{- end }}
{{- range $field, $value := set (pick $values "priorityClassName" "topologySpreadConstraints") "affinity" $affinity }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the root context, a component and its port. */}}
{{- define "holdfast.headlessService" -}}
{{- $component := initial . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
spec:
  clusterIP: None
  # Nodes must find each other in order to become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "holdfast.selector" $component | nindent 4 }}
  ports:
    - {name: holdfast, port: {{ last . }}}
{{- end }}

{{- define "holdfast.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "holdfast.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "holdfast.selector" . | nindent 6 }}
{{- end }}

{{/* Takes a storage class and a size. */}}
{{- define "holdfast.claim" -}}
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  {{- with first . }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources:
    requests: {storage: {{ last . }}}
{{- end }}
