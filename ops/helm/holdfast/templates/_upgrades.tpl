{{/* Takes the root context. Ties a rollout controller to the StatefulSets of its own revision. */}}
{{- define "holdfast.valuesChecksum" -}}
{{ list .Chart.Version .Values | toJson | sha256sum }}
{{- end }}

{{/*
Takes the root context. Returns the values whose changes only an upgrade can check, as JSON. A
rollback renders nothing, so its hook refuses to change them.
*/}}
{{- define "holdfast.checkedValues" -}}
{{- $metanode := .Values.metanode }}
{{- $found := dict "metanode.ids" $metanode.ids }}
{{- $_ := set $found "metanode.storage" (include "holdfast.bytes" (toString $metanode.storage)) }}
{{- $_ := set $found "metanode.storageClassName" $metanode.storageClassName }}
{{- $_ := set $found "datanode.storageClassName" .Values.datanode.storageClassName }}
{{- range list "tick_ms" "election_ticks" "heartbeat_ticks" }}
{{- $_ := set $found (print "metanode.settings.raft." .) (dig "raft" . "" ($metanode.settings | default dict)) }}
{{- end }}
{{- $csi := dict }}
{{- with .Subcharts.csi }}
{{- if .Values.enabled }}
{{- $csi = merge (pick .Values "tenant" "driverName" "kubeletDir") (omit .Values.storageClass "mountOptions") }}
{{- end }}
{{- end }}
{{- set $found "csi" $csi | toJson }}
{{- end }}

{{/* Takes the root context. Returns some text if there are values that only the image can check. */}}
{{- define "holdfast.hasSettings" -}}
{{- if or .Values.metanode.settings .Values.datanode.settings (.Values.identity).kubernetesIssuer }}yes{{ end }}
{{- range .Values.gateways }}{{ if and .replicas (or .args $.Values.gatewayPods.extraVolumes) }}yes{{ end }}{{ end }}
{{- end }}

{{/*
Takes the root context. Returns the data nodes' partition. Kubernetes may replace the last pod
itself if all are up to date and available, unless a new release needs the metadata nodes first,
or the preflight pod may run: another node could fail in the minutes that this can take.
*/}}
{{- define "holdfast.partition" -}}
{{- $replicas := int .Values.datanode.replicas }}
{{- $name := include "holdfast.name" (list . "datanode") }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $version := dig "metadata" "labels" "app.kubernetes.io/version" "" $live }}
{{- $metanodes := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "holdfast.name" (list . "metanode")) }}
{{- $checked := dig "metadata" "annotations" "holdfast/checked" "" $metanodes }}
{{- $mayWait := or (include "holdfast.hasSettings" .) (ne $checked (include "holdfast.checkedValues" .)) }}
{{- $available := 0 }}
{{- if and (not $mayWait) (eq $version .Chart.AppVersion) (eq (dig "spec" "replicas" 0 $live | int) $replicas) }}
{{- $latest := sub (unixEpoch now) .Values.datanode.minReadySeconds }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- $revision := dig "metadata" "labels" "controller-revision-hash" "none" . }}
{{- if and (eq $revision (dig "status" "updateRevision" "" $live)) (not .metadata.deletionTimestamp) }}
{{- range .status.conditions }}
{{- if and (eq .type "Ready") (eq .status "True") .lastTransitionTime }}
{{- if le (toDate "2006-01-02T15:04:05Z07:00" .lastTransitionTime | unixEpoch | int64) $latest }}
{{- $available = add1 $available }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- ternary (sub $replicas 1) $replicas (eq (int $available) $replicas) }}
{{- end }}

{{/* Takes a Kubernetes quantity, which the API server may have rewritten in another unit. */}}
{{- define "holdfast.bytes" -}}
{{- $unit := regexFind "[a-zA-Z]*$" . }}
{{- $bytes := trimSuffix $unit . | float64 }}
{{- if eq $unit "m" }}
{{- $bytes = divf $bytes 1000 }}
{{- $unit = "" }}
{{- end }}
{{- range until (get (dict "K" 1 "M" 2 "G" 3 "T" 4 "P" 5) (trunc 1 $unit | upper) | int) }}
{{- $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $unit)) }}
{{- end }}
{{- int64 $bytes }}
{{- end }}

{{/* Takes the name of a value, and what it results in now and after the upgrade. */}}
{{- define "holdfast.unchanged" -}}
{{- if ne (index . 1) (last .) }}
{{- $message := "%s cannot be changed in an installed cluster (from '%v' to '%v'). See \"Changing values\" in docs/operations/containers.md." }}
{{- fail (printf $message (first .) (index . 1) (last .)) }}
{{- end }}
{{- end }}

{{/*
Takes a component, its configuration file now and after the upgrade, and its installed StatefulSet.
*/}}
{{- define "holdfast.checkConfig" -}}
{{- $old := index . 1 }}
{{- $new := index . 2 }}
{{- $isRolledOut := eq (dig "status" "updatedReplicas" 0 (last .) | int) (dig "spec" "replicas" -1 (last .) | int) }}
{{- $noDurable := `(?m)^flash\.durable_percent = 0$` }}
{{- if and (regexMatch $noDurable $new) (not (regexMatch $noDurable $old)) }}
{{- fail "datanode.settings.flash.durable_percent cannot be lowered to 0: no node would keep the durable data" }}
{{- end }}
{{- $fixed := dict "encryption" `encryption\b` "datanode.flashMiB" `flash\.size_mib = .*` }}
{{- $_ := set $fixed "clusterDomain or metanode.bootstrapCount" "members = .*" }}
{{- $settings := list "data_directory" "listen" "flash.path" "member.data" "member.listen" "cluster.groups" "cluster.width" }}
{{- if not (and $isRolledOut (contains "raft.lease_reads = false" $old) (contains "raft.lease_reads = false" $new)) }}
{{- $settings = concat $settings (list "raft.tick_ms" "raft.election_ticks" "raft.heartbeat_ticks") }}
{{- end }}
{{- range $settings }}
{{- $_ := set $fixed (printf "%s.settings.%s" (first $) .) (printf "%s = .*" .) }}
{{- end }}
{{- range $value, $line := $fixed }}
{{- $pattern := print "(?m)^" $line }}
{{- include "holdfast.unchanged" (list $value (regexFind $pattern $old) (regexFind $pattern $new)) }}
{{- end }}
{{- end }}

{{/* Takes a component, and the spec of its StatefulSet now and after the upgrade. */}}
{{- define "holdfast.checkStatefulSet" -}}
{{- $facts := list }}
{{- range rest . }}
{{- $claim := (first .volumeClaimTemplates).spec }}
{{- $size := ternary "metanode.storage" "datanode.flashMiB" (eq (first $) "metanode") }}
{{- $found := dict $size (print (include "holdfast.bytes" (toString $claim.resources.requests.storage)) " bytes") }}
{{- $_ := set $found (print (first $) ".storageClassName") (get $claim "storageClassName") }}
{{- /* With RDMA a node runs as another user, who could not open its files. */}}
{{- $_ := set $found "rdma.enabled" (dig "template" "spec" "hostNetwork" false .) }}
{{- $facts = append $facts $found }}
{{- end }}
{{- range $value, $old := first $facts }}
{{- include "holdfast.unchanged" (list $value $old (get (last $facts) $value)) }}
{{- end }}
{{- end }}

{{/* Takes the root context, a script in files/, and its arguments. Returns the spec of a pod. */}}
{{- define "holdfast.scriptPod" -}}
{{- $root := first . }}
{{- $script := index . 1 }}
{{- $pod := include "holdfast.pod" (list $root $root.Values.metanode) | fromYaml }}
{{- if eq $script "rollout" }}
{{- $_ := set $pod "automountServiceAccountToken" true }}
{{- $_ := set $pod "serviceAccountName" (include "holdfast.name" (list $root "rollout")) }}
{{- end }}
{{- toYaml $pod }}
volumes:
  - {name: run, emptyDir: {}}
  {{- include "holdfast.lastVolumes" dict | trim | nindent 2 }}
  {{- if eq $script "preflight" }}
  - name: secrets
    secret: {secretName: {{ $root.Release.Name }}-operator, defaultMode: 288, optional: true}
  {{- end }}
containers:
  - name: {{ $script }}
    {{- include "holdfast.container" (list $root false) | nindent 4 }}
    command:
      - python
      - -c
      - |
        {{- $root.Files.Get (printf "files/%s.py" $script) | trim | nindent 8 }}
    args: {{ slice . 2 | toStrings | toJson }}
    {{- if eq $script "preflight" }}
    env:
      - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
      # A gateway's volume mounts may refer to it.
      - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    {{- end }}
    resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {cpu: "1", memory: 1Gi}}
    volumeMounts:
      - {name: run, mountPath: /run/holdfast}
      {{- include "holdfast.lastMounts" dict | trim | nindent 6 }}
      {{- if eq $script "preflight" }}
      - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
      {{- end }}
{{- end }}

{{/* Takes the root context, a component, and the event. Returns a hook's pod up to its spec. */}}
{{- define "holdfast.hook" -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "holdfast.metadata" (initial .) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ last . }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 900
{{- end }}

{{/*
Takes the root context, the spec of a gateway's pod, and what to check. Returns a hook's pod with
the gateway's files, user and nodes. It takes no port or device that a running gateway may hold.
*/}}
{{- define "holdfast.gatewayHook" -}}
{{- $gateway := index . 1 }}
{{- $plan := dict "configs" dict "gateways" (list (last .)) "ids" list "pods" list }}
{{- $pod := include "holdfast.scriptPod" (list (first .) "preflight" (toJson $plan)) | fromYaml }}
{{- range $field, $value := pick $gateway "volumes" "nodeSelector" "tolerations" "priorityClassName" }}
{{- $_ := set $pod $field $value }}
{{- end }}
{{- $_ := set $pod "affinity" (pick ($gateway.affinity | default dict) "nodeAffinity") }}
{{- range $field, $value := pick (first $gateway.containers) "volumeMounts" "securityContext" }}
{{- $_ := set (first $pod.containers) $field $value }}
{{- end }}
{{- $component := print "preflight-" (index (last .).arguments 1) }}
{{- include "holdfast.hook" (list (first .) $component "pre-upgrade,pre-rollback") }}
  {{- toYaml $pod | nindent 2 }}
{{- end }}
