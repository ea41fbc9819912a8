{{- range $protocol, $values := .Values.gateways }}
{{- if $values.replicas }}
{{- $component := list $ (printf "gateway-%s" $protocol) }}
{{- $port := include "holdfast.gatewayPort" $protocol }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
spec:
  type: {{ $values.serviceType }}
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
kind: Deployment
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
spec:
  replicas: {{ int $values.replicas }}
  selector:
    matchLabels:
      {{- include "holdfast.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" $component | nindent 8 }}
    spec:
      {{- include "holdfast.pod" (list $ $.Values.gatewayPods) | nindent 6 }}
      containers:
        - name: gateway
          {{- include "holdfast.container" (list $ false) | nindent 10 }}
          args:
            - gateway
            - {{ $protocol }}
            - --address={{ include "holdfast.members" $ }}
            - --ca-cert=/etc/holdfast/secrets/ca.pem
            - --listen=0.0.0.0:{{ $port }}
            - --tls-cert=/etc/holdfast/secrets/tls.crt
            - --tls-key=/etc/holdfast/secrets/tls.key
            {{- if eq $protocol "s3" }}
            - --token=file:/etc/holdfast/secrets/gateway.token
            {{- end }}
            {{- if $.Values.metrics }}
            - --metrics-listen=0.0.0.0:9400
            - --metrics-token=file:/etc/holdfast/secrets/metrics.token
            {{- end }}
            {{- range $values.args }}
            - {{ . | quote }}
            {{- end }}
          ports:
            - {name: gateway, containerPort: {{ $port }}}
            {{- if $.Values.metrics }}
            - {name: metrics, containerPort: 9400}
            {{- end }}
          {{- $probe := "httpGet: {port: gateway, scheme: HTTPS, path: /-/healthy}" }}
          {{- if eq $protocol "grpc" }}
          {{- $probe = "tcpSocket: {port: gateway}" }}
          {{- end }}
          readinessProbe: { {{- $probe }}, timeoutSeconds: 5}
          livenessProbe: { {{- $probe }}, timeoutSeconds: 5, failureThreshold: 6}
          resources: {{ toJson $.Values.gatewayPods.resources }}
          volumeMounts:
            - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
      volumes:
        - {{ include "holdfast.secretVolume" $component | indent 10 | trim }}
{{- end }}
{{- end }}
