{{- if .Values.enabled }}
{{- $sockets := printf "%s/plugins/%s" .Values.kubeletDir .Values.driverName }}
{{- $role := list . "node" }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "csi.metadata" $role | nindent 2 }}
spec:
  {{- include "csi.pods" $role | nindent 2 }}
      # The kubelet's directories belong to root. SELinux lets only a privileged type use them, and
      # connect to the sockets of the kubelet and the mounter.
      securityContext: {runAsUser: 0, runAsGroup: 0, seLinuxOptions: {type: spc_t}}
      containers:
        - {{ include "csi.container" $role | indent 10 | trim }}
            - --mounter=/csi/mounter.sock
            - --node-name=$(NODE_NAME)
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          {{- include "csi.unprivileged" $role | nindent 10 }}
          volumeMounts:
            - {name: sockets, mountPath: /csi}
            - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
        - {{ include "csi.sidecar" (list . "registrar") | indent 10 | trim }}
            - --kubelet-registration-path={{ $sockets }}/csi.sock
      volumes:
        - {name: sockets, hostPath: {path: {{ $sockets }}, type: DirectoryOrCreate}}
        - name: registration
          hostPath: {path: {{ .Values.kubeletDir }}/plugins_registry, type: Directory}
        - name: secrets
          secret: {secretName: {{ .Values.secretName | quote }}, defaultMode: 256} # 0400
---
{{- $role = list . "mounter" }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "csi.metadata" $role | nindent 2 }}
spec:
  {{- if include "csi.mayReplaceMounters" . }}
  # The new pod takes the mounts over from the old one, so both run for a while.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  {{- else }}
  updateStrategy: {type: OnDelete}
  {{- end }}
  minReadySeconds: 5
  {{- include "csi.pods" $role | nindent 2 }}
      # A program that waits in a mount can be killed only if the mount sees its process. The
      # mounter also finds the containers of a dead mount this way.
      hostPID: true
      # A mount that is not handed over tries to commit its changes for up to ten minutes.
      terminationGracePeriodSeconds: {{ add .Values.mounter.handoverSeconds 660 }}
      securityContext: {runAsUser: 0, runAsGroup: 0}
      containers:
        - {{ include "csi.container" $role | indent 10 | trim }}
            - --socket=/csi/mounter.sock
            - --handover={{ int .Values.mounter.handoverSeconds }}s
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: sockets, mountPath: /csi}
            - {name: pods, mountPath: {{ .Values.kubeletDir }}/pods, mountPropagation: Bidirectional}
            - {name: temporary, mountPath: /tmp}
            - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
      volumes:
        - {name: sockets, hostPath: {path: {{ $sockets }}, type: DirectoryOrCreate}}
        - {name: pods, hostPath: {path: {{ .Values.kubeletDir }}/pods, type: Directory}}
        - {name: temporary, emptyDir: {}}
        - name: secrets
          secret:
            secretName: {{ .Values.secretName | quote }}
            items: [{key: ca.pem, path: ca.pem}]
{{- end }}
