{{- $component := list . "metanode" }}
{{- $name := include "holdfast.name" $component }}
{{- $host := include "holdfast.host" $component }}
{{- $values := .Values.metanode }}
{{- $members := splitList "," (include "holdfast.members" .) }}
{{- if lt (len $values.ids) (len $members) }}
{{- fail "metanode.ids must have at least metanode.bootstrapCount entries" }}
{{- end }}
{{- $shared := include "holdfast.nodeSettings" . | fromYaml }}
{{- $_ := set $shared "nodes" (dict "require_tls" true) }}
{{- $_ := set $shared "member" (dict "data" "/var/lib/holdfast/metanode" "listen" "0.0.0.0:7300") }}
{{- if dig "backups" true $values }}
{{- $_ := set $shared "backup" (dict "directory" "/var/lib/holdfast/backups") }}
{{- end }}
{{- $_ := set $shared "cluster" (dict "secret" "file:/etc/holdfast/secrets/secret") }}
{{- $_ := set $shared.cluster "planned_nodes" (max 4 .Values.datanode.replicas) }}
{{- $shared = mergeOverwrite $shared (deepCopy ($values.settings | default dict)) }}
{{- $issuer := (.Values.identity | default dict).kubernetesIssuer | default "" }}
{{- if $issuer }}
{{- $own := dict "url" $issuer "jwks_url" "https://kubernetes.default.svc/openid/v1/jwks" }}
{{- $_ := set $own "ca_file" "/etc/holdfast/kubernetes/ca.crt" }}
{{- $_ := set $own "token" "file:/etc/holdfast/kubernetes/token" }}
{{- $issuers := append (dig "identity" "issuers" list $shared) $own }}
{{- $shared = mergeOverwrite $shared (dict "identity" (dict "issuers" $issuers)) }}
{{- end }}
{{- /* Emptied initial members must ask the later ones too. */}}
{{- $later := list }}
{{- range $ordinal, $id := $values.ids }}
{{- if gt (int $id) (len $members) }}
{{- $later = append $later (printf "%s-%d.%s:7300" $name $ordinal $host) }}
{{- end }}
{{- end }}
{{- $checksum := list $values.settings .Values.encryption $issuer $shared.backup | toJson | sha256sum }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
data:
  ready.py: |
    {{- .Files.Get "files/ready.py" | trim | nindent 4 }}
  {{- range $ordinal, $id := $values.ids }}
  {{ $name }}-{{ $ordinal }}.toml: |
    member.id = {{ int64 $id }}
    member.advertise = "{{ $name }}-{{ $ordinal }}.{{ $host }}:7300"
    {{- if gt (int $id) (len $members) }}
    cluster.join = {{ toJson $members }}
    {{- else if eq (int $id) (add1 $ordinal | int) }}
    cluster.initial_members = [
      {{- range $index, $address := $members }}
      {id = {{ add1 $index }}, address = "{{ $address }}"},
      {{- end }}
    ]
    {{- if $later }}
    cluster.join = {{ toJson $later }}
    {{- end }}
    {{- else }}
    {{- fail (printf "metanode.ids: id %d belongs to pod %d" (int $id) (sub $id 1)) }}
    {{- end }}
    {{- include "holdfast.toml" (list "" $shared) | trim | nindent 4 }}
  {{- end }}
---
{{ include "holdfast.headlessService" (append $component 7300) }}
---
{{ include "holdfast.disruptionBudget" $component }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
  annotations:
    checksum/values: {{ include "holdfast.valuesChecksum" . | quote }}
    holdfast/checked: {{ include "holdfast.checkedValues" . | quote }}
spec:
  serviceName: {{ $name }}
  replicas: {{ len $values.ids }}
  # No node is ready before a majority runs.
  podManagementPolicy: Parallel
  # The rollout controller replaces the pods below the partition.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: {{ len $values.ids }}}}
  minReadySeconds: {{ dig "minReadySeconds" 10 $values | int }}
  selector:
    matchLabels:
      {{- include "holdfast.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" $component | nindent 8 }}
      annotations: {{ merge (dict "checksum/settings" $checksum) ($values.podAnnotations | default dict) | toJson }}
    spec:
      {{- include "holdfast.pod" (list . $values) | nindent 6 }}
      {{- include "holdfast.scheduling" (list $values (include "holdfast.antiAffinity" $component)) | indent 6 }}
      {{- if $issuer }}
      # Every service account may read the issuer's keys.
      serviceAccountName: default
      {{- end }}
      containers:
        - name: metanode
          {{- include "holdfast.container" (list . false) | nindent 10 }}
          args: [metanode, --config, "/etc/holdfast/config/$(POD_NAME).toml"]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          ports:
            - {name: holdfast, containerPort: 7300}
            {{- if .Values.metrics }}
            - {name: metrics, containerPort: 9400}
            {{- end }}
          startupProbe: {tcpSocket: {port: holdfast}, periodSeconds: 5, failureThreshold: 120}
          livenessProbe: {tcpSocket: {port: holdfast}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe:
            exec: {command: [python, /etc/holdfast/config/ready.py, {{ $host }}]}
            timeoutSeconds: 10
            failureThreshold: 1
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/holdfast/config, readOnly: true}
            - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
            - {name: data, mountPath: /var/lib/holdfast}
            {{- if $issuer }}
            - {name: kubernetes, mountPath: /etc/holdfast/kubernetes, readOnly: true}
            {{- end }}
            {{- include "holdfast.lastMounts" $values | nindent 12 }}
      volumes:
        {{- if $issuer }}
        - name: kubernetes
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3600}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        - {name: config, configMap: {name: {{ $name }}}}
        - {{ include "holdfast.secretVolume" $component | indent 10 | trim }}
        {{- include "holdfast.lastVolumes" $values | nindent 8 }}
  volumeClaimTemplates:
    - {{ include "holdfast.claim" (list $values.storageClassName $values.storage) | indent 6 | trim }}
