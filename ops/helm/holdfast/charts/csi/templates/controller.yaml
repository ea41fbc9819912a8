{{- if .Values.enabled }}
{{- $role := list . "controller" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "csi.metadata" $role | nindent 2 }}
  annotations:
    {{- $installed := lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-csi-controller" .Release.Name) }}
    {{- range $name, $value := pick .Values "tenant" "driverName" "kubeletDir" }}
    {{- $former := dig "metadata" "annotations" (printf "holdfast/%s" $name) $value $installed }}
    {{- if ne $former $value }}
    {{- fail (printf "csi.%s must stay %s: existing claims and mounts depend on it" $name $former) }}
    {{- end }}
    holdfast/{{ $name }}: {{ $value | quote }}
    {{- end }}
spec:
  replicas: 1
  {{- include "csi.pods" $role | nindent 2 }}
      serviceAccountName: {{ .Release.Name }}-csi-controller
      securityContext: {runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001}
      containers:
        - {{ include "csi.container" $role | indent 10 | trim }}
          {{- include "csi.unprivileged" $role | nindent 10 }}
          volumeMounts:
            - {name: sockets, mountPath: /csi}
            - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
        {{- range compact (list "provisioner" "resizer" (ternary "snapshotter" "" .Values.snapshots.enabled)) }}
        - {{ include "csi.sidecar" (list $ .) | indent 10 | trim }}
            - --leader-election
            - --timeout=2m
            {{- if eq . "resizer" }}
            # Volumes grow while they are in use, so the resizer need not watch pods.
            - --handle-volume-inuse-error=false
            {{- else if eq . "snapshotter" }}
            - --feature-gates=CSIVolumeGroupSnapshot=false
            # Only a resync may notice that a snapshot was deleted while it was being created.
            - --resync-period=1m
            {{- end }}
        {{- end }}
      volumes:
        - {name: sockets, emptyDir: {}}
        - name: secrets
          secret: {secretName: {{ .Values.secretName | quote }}, defaultMode: 288} # 0440
{{- end }}
