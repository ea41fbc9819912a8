apiVersion: v1
kind: Pod
metadata:
  {{- include "holdfast.metadata" (list . "validate") | nindent 2 }}
  annotations:
    helm.sh/hook: test
spec:
  restartPolicy: Never
  {{- include "holdfast.pod" (list . .Values.gatewayPods) | nindent 2 }}
  containers:
    - name: validate
      {{- include "holdfast.container" (list . false) | nindent 6 }}
      args:
        - validate
        - --address={{ include "holdfast.members" . }}
        - --ca-cert=/etc/holdfast/secrets/ca.pem
        - --secret=file:/etc/holdfast/secrets/secret
        - --data-nodes={{ int .Values.datanode.replicas }}
        - --wait=3m
        {{- $kinds := .Files.Get "files/gateways.yaml" | fromYaml }}
        {{- range $protocol, $values := .Values.gateways }}
        {{- if not (hasKey $kinds $protocol) }}
        {{- fail (printf "gateways.%s: there is no such gateway" $protocol) }}
        {{- end }}
        {{- if $values.replicas }}
        {{- $host := include "holdfast.host" (list $ (printf "gateway-%s" $protocol)) }}
        - --gateway={{ $protocol }}={{ $host }}:{{ (get $kinds $protocol).port }}
        {{- end }}
        {{- end }}
        {{- range .Values.validateArgs }}
        - {{ . | quote }}
        {{- end }}
      volumeMounts:
        - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
        {{- include "holdfast.lastMounts" dict | nindent 8 }}
  volumes:
    - {{ include "holdfast.secretVolume" (list . "operator") | indent 6 | trim }}
    {{- include "holdfast.lastVolumes" dict | nindent 4 }}
