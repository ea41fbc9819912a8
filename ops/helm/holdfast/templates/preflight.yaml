{{- /*
Refuses a change before Helm applies anything. It compares what the other templates render with
the installed objects, and leaves to hooks what only the API server or Holdfast can judge.
The hooks also precede a rollback, whose target may be a revision that they have refused.
*/}}
{{- $plan := dict "configs" dict "gateways" list "ids" list "pods" list }}
{{- $metanodes := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "holdfast.name" (list . "metanode")) }}
{{- $driver := dig "metadata" "annotations" "holdfast/checked" "{}" $metanodes | fromJson | dig "csi" "driverName" "" }}
{{- if and $driver (not (include "holdfast.checkedValues" . | fromJson).csi) }}
{{- range (lookup "v1" "PersistentVolume" "" "").items }}
{{- if eq (dig "spec" "csi" "driver" "" .) $driver }}
{{- fail (printf "csi.enabled must stay true while the PersistentVolume %s needs the driver" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- $files := dict "datanode" . "metanode" . "gateways" . }}
{{- range $file := list "controller" "node" }}
{{- with $.Subcharts.csi }}{{ $_ := set $files (print "../charts/csi/templates/" $file) . }}{{ end }}
{{- end }}
{{- range $file, $context := $files }}
{{- range include (printf "%s/%s.yaml" $.Template.BasePath $file | clean) $context | splitList "\n---\n" }}
{{- $new := fromYaml . }}
{{- if has $new.kind (list "ConfigMap" "StatefulSet" "Deployment" "DaemonSet") }}
{{- $name := $new.metadata.name }}
{{- if and (eq $new.kind "StatefulSet") (gt (len $name) 52) }}
  {{- fail (printf "%s has more than 52 characters, so Kubernetes could not create its pods: use a shorter release name" $name) }}
{{- end }}
{{- $old := lookup $new.apiVersion $new.kind $.Release.Namespace $name }}

{{- if eq $new.kind "ConfigMap" }}
  {{- $key := ternary "datanode.toml" (print $name "-0.toml") (eq $file "datanode") }}
  {{- $before := dig "data" $key "" $old | trim }}
  {{- $after := get $new.data $key | trim }}
  {{- if $before }}
    {{- include "holdfast.checkConfig" (list $file $before $after (lookup "apps/v1" "StatefulSet" $.Release.Namespace $name)) }}
  {{- end }}
  {{- /* A tag that was kept from an earlier chart may name an image that lacks a new setting. */}}
  {{- $version := dig "metadata" "labels" "app.kubernetes.io/version" $.Chart.AppVersion $old }}
  {{- $mayBeOld := and $.Values.image.tag (ne $version $.Chart.AppVersion) }}
  {{- if or $mayBeOld (include "holdfast.hasSettings" $) }}
    {{- $_ := set $plan.configs $file ($after | replace "@POD_NAME@" (print $name "-0")) }}
  {{- end }}
  {{- range $key, $text := $old.data }}
    {{- $line := regexFind `^member\.id = \d+\n` $text }}
    {{- if not (hasPrefix $line (get $new.data $key)) }}
      {{- $_ := set $plan "ids" (append $plan.ids (regexFind `\d+` $line | int64)) }}
    {{- end }}
  {{- end }}
{{- else if eq $file "gateways" }}
  {{- $container := first $new.spec.template.spec.containers }}
  {{- if or (get $.Values.gateways (index $container.args 1)).args $.Values.gatewayPods.extraVolumes }}
    {{- $args := toJson $container.args | replace "$(POD_NAME)" (print $name "-0") | fromJsonArray }}
    {{- $hasFiles := dig "checkStart" true $.Values.gatewayPods }}
    {{- $check := dict "arguments" $args "port" (first $container.ports).containerPort "has_files" $hasFiles }}
    {{- if $hasFiles }}
---
{{ include "holdfast.gatewayHook" (list $ $new.spec.template.spec $check) }}
    {{- else }}
      {{- $_ := set $plan "gateways" (append $plan.gateways $check) }}
    {{- end }}
  {{- end }}
{{- else if eq $new.kind "StatefulSet" }}
  {{- $count := dig "spec" "replicas" 0 $old }}
  {{- if $old }}
    {{- include "holdfast.checkStatefulSet" (list $file $old.spec $new.spec) }}
  {{- else if $.Release.IsUpgrade }}
    {{- /* It was deleted with --cascade=orphan, and will adopt its pods again. */}}
    {{- range (lookup "v1" "Pod" $.Release.Namespace "").items }}
      {{- if regexMatch (printf `^%s-\d+$` $name) .metadata.name }}
        {{- $count = regexFind `\d+$` .metadata.name | add1 | max $count }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- range untilStep (int $new.spec.replicas) (int $count) 1 }}
    {{- $_ := set $plan "pods" (append $plan.pods (printf "%s-%d" $name .)) }}
  {{- end }}
{{- end }}

{{- if and $new.spec $.Release.IsUpgrade }}
{{- $pod := $new.spec.template }}
{{- $_ := set $pod.metadata.labels "app.kubernetes.io/component" "template" }}
{{- if $new.spec.volumeClaimTemplates }}
{{- $_ := set $pod.spec "volumes" (append $pod.spec.volumes (dict "name" "data" "emptyDir" dict)) }}
{{- end }}
---
# It has no pods, and only makes the API server validate their template.
apiVersion: apps/v1
kind: ReplicaSet
metadata:
  name: {{ $name }}-preflight
  namespace: {{ $.Release.Namespace | quote }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  replicas: 0
  selector: {matchLabels: {{ toJson $pod.metadata.labels }}}
  template: {{ toJson $pod }}
{{- end }}

{{- end }}
{{- end }}
{{- end }}
{{- /* A new release is rolled out only if the nodes that run can serve beside it. */}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "holdfast.name" (list . "metanode")) }}
{{- if ne (dig "metadata" "labels" "app.kubernetes.io/version" .Chart.AppVersion $installed) .Chart.AppVersion }}
{{- $isRunning := false }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- $isRunning = or $isRunning (regexMatch (printf `^%s-(meta|data)node-\d+$` $.Release.Name) .metadata.name) }}
{{- end }}
{{- if $isRunning }}
---
{{ include "holdfast.hook" (list . "preflight-release" "pre-upgrade") }}
  {{- $check := dict "is_new_release" true "address" (include "holdfast.members" .) }}
  {{- include "holdfast.scriptPod" (list . "preflight" (toJson $check)) | nindent 2 }}
{{- end }}
{{- end }}
{{- if values $plan | compact }}
{{- $_ := set $plan "address" (include "holdfast.members" .) }}
---
{{ include "holdfast.hook" (list . "preflight" "pre-upgrade,pre-rollback") }}
  {{- include "holdfast.scriptPod" (list . "preflight" (toJson $plan)) | nindent 2 }}
{{- end }}
