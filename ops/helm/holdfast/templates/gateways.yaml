{{- $kinds := .Files.Get "files/gateways.yaml" | fromYaml }}
{{- $pods := .Values.gatewayPods }}
{{- range .Values.rdma.gateways }}
{{- if not (and $.Values.rdma.enabled (hasKey $kinds .)) }}
{{- fail (printf "rdma.gateways: %s must be a gateway, and rdma.enabled must be true" .) }}
{{- end }}
{{- end }}
{{- range $protocol, $values := .Values.gateways }}
{{- if $values.replicas }}
{{- $component := list $ (printf "gateway-%s" $protocol) }}
{{- $kind := get $kinds $protocol }}
{{- $port := int $kind.port }}
{{- $hasPodNames := has $protocol (list "kafka" "sql") }}
{{- $isSite := eq $protocol "site" }}
{{- $rdma := has $protocol ($.Values.rdma.gateways | default list) }}
{{- $hostNetwork := and $rdma (dig "gatewayHostNetwork" true $.Values.rdma) }}
{{- /* On the host's network, it must not take the port of a data node or another gateway. */}}
{{- $metricsPort := ternary (add $port 2000) 9400 $hostNetwork }}
{{- $device := ternary (dict "limits" (dict $.Values.rdma.resource 1)) dict $rdma }}
{{- if and $isSite (gt (int $values.replicas) 1) }}
{{- fail "gateways.site.replicas must be 0 or 1: a site has one gateway" }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
  {{- with $values.serviceAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $values.serviceType }}
  {{- if $hasPodNames }}
  {{- if ne $values.serviceType "ClusterIP" }}
  {{- fail (printf "gateways.%s.serviceType must be ClusterIP: clients connect to each pod" $protocol) }}
  {{- end }}
  # Clients connect to each pod by its own name.
  clusterIP: None
  publishNotReadyAddresses: true
  {{- end }}
  {{- if eq $protocol "console" }}
  # A login is known only to the pod that accepted it.
  sessionAffinity: ClientIP
  {{- end }}
  selector:
    {{- include "holdfast.selector" $component | nindent 4 }}
  ports:
    - {name: {{ $protocol }}, port: {{ $port }}}
---
{{ include "holdfast.disruptionBudget" $component }}
---
apiVersion: apps/v1
kind: {{ ternary "StatefulSet" "Deployment" $hasPodNames }}
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
spec:
  replicas: {{ int $values.replicas }}
  {{- if $hasPodNames }}
  serviceName: {{ $.Release.Name }}-gateway-{{ $protocol }}
  podManagementPolicy: Parallel
  {{- end }}
  {{- if $isSite }}
  strategy: {type: Recreate}
  {{- else if and $hostNetwork (not $hasPodNames) }}
  # A new pod may need the host port of an old one.
  strategy: {rollingUpdate: {maxUnavailable: 1}}
  {{- end }}
  selector:
    matchLabels:
      {{- include "holdfast.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" $component | nindent 8 }}
      {{- with $pods.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "holdfast.pod" (list $ $pods) | nindent 6 }}
      {{- include "holdfast.scheduling" (list $pods "") | indent 6 }}
      {{- if $hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      containers:
        - name: gateway
          {{- include "holdfast.container" (list $ $rdma) | nindent 10 }}
          args:
            - gateway
            - {{ $protocol }}
            - --address={{ include "holdfast.members" $ }}
            - --ca-cert=/etc/holdfast/secrets/ca.pem
            - --listen=0.0.0.0:{{ $port }}
            {{- if $isSite }}
            - --secret=file:/etc/holdfast/secrets/secret
            {{- else }}
            - --tls-cert=/etc/holdfast/secrets/tls.crt
            - --tls-key=/etc/holdfast/secrets/tls.key
            {{- end }}
            {{- if eq $kind.token "required" }}
            - --token=file:/etc/holdfast/secrets/gateway.token
            {{- end }}
            {{- if eq $protocol "iceberg" }}
            - --s3-url=https://{{ include "holdfast.host" (list $ "gateway-s3") }}:{{ $kinds.s3.port }}
            {{- end }}
            {{- if $hasPodNames }}
            - --advertise=$(POD_NAME).{{ include "holdfast.host" $component }}:{{ $port }}
            {{- end }}
            {{- if $.Values.metrics }}
            - --metrics-listen=0.0.0.0:{{ $metricsPort }}
            - --metrics-token=file:/etc/holdfast/secrets/metrics.token
            {{- end }}
            {{- range $values.args }}
            - {{ . | quote }}
            {{- end }}
          {{- if $hasPodNames }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          {{- end }}
          ports:
            - {name: gateway, containerPort: {{ $port }}}
            {{- if $.Values.metrics }}
            - {name: metrics, containerPort: {{ $metricsPort }}}
            {{- end }}
          {{- $probe := "httpGet: {port: gateway, scheme: HTTPS, path: /-/healthy}" }}
          {{- if ne $kind.scheme "http" }}
          {{- $probe = "tcpSocket: {port: gateway}" }}
          {{- end }}
          readinessProbe: { {{- $probe }}, timeoutSeconds: 5}
          livenessProbe: { {{- $probe }}, timeoutSeconds: 5, failureThreshold: 6}
          resources: {{ mergeOverwrite $device ($pods.resources | default dict) | toJson }}
          volumeMounts:
            - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
            {{- if eq $protocol "sql" }}
            - {name: spill, mountPath: /var/tmp}
            {{- else if eq $protocol "vectors" }}
            - {name: scratch, mountPath: /dev/shm}
            {{- end }}
            {{- include "holdfast.lastMounts" $pods | nindent 12 }}
      volumes:
        {{- if eq $protocol "sql" }}
        - {name: spill, emptyDir: {}}
        {{- else if eq $protocol "vectors" }}
        - {name: scratch, emptyDir: {medium: Memory}}
        {{- end }}
        - {{ include "holdfast.secretVolume" $component | indent 10 | trim }}
        {{- include "holdfast.lastVolumes" $pods | nindent 8 }}
{{- end }}
{{- end }}
