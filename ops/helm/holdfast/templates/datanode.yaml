{{- $component := list . "datanode" }}
{{- $name := include "holdfast.name" $component }}
{{- $values := .Values.datanode }}
{{- $rdma := .Values.rdma.enabled }}
{{- define "holdfast.datanodeSettings" -}}
{{ include "holdfast.nodeSettings" . }}
data_directory: /var/lib/holdfast/datanode
members: {{ include "holdfast.members" . | splitList "," | toJson }}
members_ca_file: /etc/holdfast/secrets/ca.pem
secret: file:/etc/holdfast/secrets/secret
listen: 0.0.0.0:7400
advertise: "@POD_NAME@.{{ include "holdfast.host" (list . "datanode") }}:7400"
host: "@NODE_NAME@"
arena_mib: {{ int64 .Values.datanode.arenaMiB }}
rdma: {enabled: {{ .Values.rdma.enabled }}, insecure_network: {{ .Values.rdma.enabled }}}
{{- with int64 .Values.datanode.flashMiB }}
flash: {path: /var/lib/holdfast/flash, size_mib: {{ . }}}
{{- end }}
{{- end }}
{{- $settings := mergeOverwrite (include "holdfast.datanodeSettings" . | fromYaml) ($values.settings | default dict) }}
{{- $config := include "holdfast.toml" (list "" $settings) | trim }}
{{- if and (not $values.settings) (mod $values.arenaMiB 16) }}
{{- fail "datanode.arenaMiB must be a multiple of 16" }}
{{- end }}
{{- $partition := include "holdfast.partition" . }}
{{- $memory := printf "%dMi" (add $values.arenaMiB $values.overheadMiB) }}
{{- with dig "limits" "memory" "" ($values.resources | default dict) }}
{{- $isOverridden := hasKey ($values.settings | default dict) "arena_mib" }}
{{- if and (not $isOverridden) (le (include "holdfast.bytes" (toString .) | int64) (mul $values.arenaMiB 1048576)) }}
{{- fail "datanode.resources.limits.memory must be more than datanode.arenaMiB" }}
{{- end }}
{{- end }}
{{- $resources := dict "requests" (dict "memory" $memory) }}
{{- if $rdma }}
{{- $_ := set $resources "limits" (dict .Values.rdma.resource 1) }}
{{- end }}
{{- /* The file system and the node's own files need some room besides the flash file. */}}
{{- $storage := printf "%dMi" (add $values.flashMiB (div $values.flashMiB 10) 1024) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
data:
  datanode.toml: |
    {{- $config | nindent 4 }}
---
{{ include "holdfast.headlessService" (append $component 7400) }}
---
{{ include "holdfast.disruptionBudget" $component }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
  annotations:
    checksum/values: {{ include "holdfast.valuesChecksum" . | quote }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int $values.replicas }}
  podManagementPolicy: Parallel
  # The rollout controller replaces the pods below the partition.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: {{ $partition }}}}
  minReadySeconds: {{ int $values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "holdfast.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" $component | nindent 8 }}
      annotations: {{ merge (dict "checksum/settings" (sha256sum $config)) ($values.podAnnotations | default dict) | toJson }}
    spec:
      {{- include "holdfast.pod" (list . $values) | nindent 6 }}
      {{- include "holdfast.scheduling" (list $values (include "holdfast.antiAffinity" $component)) | indent 6 }}
      {{- if $rdma }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      containers:
        - name: datanode
          {{- include "holdfast.container" (list . $rdma) | nindent 10 }}
          # The failure domain is the Kubernetes node, which is known only when the pod starts.
          command:
            - sh
            - -ec
            - |
              sed "s/@POD_NAME@/$POD_NAME/; s/@NODE_NAME@/$NODE_NAME/" \
                /etc/holdfast/config/datanode.toml >/run/holdfast/datanode.toml
              rm -f /var/lib/holdfast/datanode/ready.json /var/lib/holdfast/datanode/catching-up
              exec holdfast datanode --config /run/holdfast/datanode.toml
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          ports:
            - {name: holdfast, containerPort: 7400}
            {{- if .Values.metrics }}
            - {name: metrics, containerPort: 9400}
            {{- end }}
          # Touching a large arena, or verifying flash after a failure, can take long.
          startupProbe:
            exec: {command: [test, -e, /var/lib/holdfast/datanode/ready.json]}
            periodSeconds: 5
            failureThreshold: 1440
          livenessProbe: {tcpSocket: {port: holdfast}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe:
            # The reason in the second file appears in the pod's events.
            exec:
              command:
                - sh
                - -c
                - cd /var/lib/holdfast/datanode && test -e ready.json && ! cat catching-up 2>/dev/null
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 1
          resources: {{ mergeOverwrite $resources ($values.resources | default dict) | toJson }}
          volumeMounts:
            - {name: config, mountPath: /etc/holdfast/config, readOnly: true}
            - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
            - {name: data, mountPath: /var/lib/holdfast}
            - {name: run, mountPath: /run/holdfast}
            {{- include "holdfast.lastMounts" $values | nindent 12 }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: run, emptyDir: {}}
        - {{ include "holdfast.secretVolume" $component | indent 10 | trim }}
        {{- include "holdfast.lastVolumes" $values | nindent 8 }}
  volumeClaimTemplates:
    - {{ include "holdfast.claim" (list $values.storageClassName $storage) | indent 6 | trim }}
---
{{ include "holdfast.hook" (list . "rollback" "pre-rollback") }}
  {{- $target := list (include "holdfast.checkedValues" .) (int $values.replicas) $partition }}
  {{- include "holdfast.scriptPod" (concat (list . "rollout" .Release.Namespace .Release.Name "rollback") $target) | nindent 2 }}
