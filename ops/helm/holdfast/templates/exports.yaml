{{- $pods := .Values.gatewayPods }}
{{- $urls := dict }}
{{- range $name, $values := .Values.exports }}
{{- $component := list $ (printf "export-%s" $name) }}
{{- if gt (len (include "holdfast.name" $component)) 52 }}
{{- fail (printf "exports.%s: the name is too long for a CronJob of this release" $name) }}
{{- end }}
{{- if regexMatch "://[^/]*:|[?]" $values.url }}
{{- fail (printf "exports.%s: url must have no credentials, port or query: put them in the Secret" $name) }}
{{- end }}
{{- $url := trimAll "/" $values.url }}
{{- if hasKey $urls $url }}
{{- fail (printf "exports.%s has the same url as exports.%s: each needs its own" $name (get $urls $url)) }}
{{- end }}
{{- $_ := set $urls $url $name }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "holdfast.metadata" $component | nindent 2 }}
spec:
  schedule: {{ $values.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        metadata:
          labels:
            {{- include "holdfast.selector" $component | nindent 12 }}
          annotations: {{ toJson ($pods.podAnnotations | default dict) }}
        spec:
          # The next attempt continues where this one has failed.
          restartPolicy: OnFailure
          {{- with $values.serviceAccountName }}
          serviceAccountName: {{ . | quote }}
          {{- end }}
          {{- include "holdfast.pod" (list $ $pods) | nindent 10 }}
          {{- include "holdfast.scheduling" (list $pods "") | nindent 10 }}
          containers:
            - name: export
              {{- include "holdfast.container" (list $ false) | nindent 14 }}
              args:
                - volume
                - export
                - {{ $values.volume | default $name | quote }}
                - {{ $values.url | quote }}
                - --keep={{ int ($values.keep | default 7) }}
                - {{ printf "--max-age=%s" $values.maxAge | quote }}
                - --address={{ include "holdfast.members" $ }}
                - --ca-cert=/etc/holdfast/secrets/ca.pem
                - --key=env:HOLDFAST_EXPORT_KEY
              envFrom:
                - secretRef: {name: {{ $values.secretName | quote }}}
              resources: {{ toJson $pods.resources }}
              volumeMounts:
                - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
                {{- include "holdfast.lastMounts" $values | nindent 16 }}
          volumes:
            # Only the CA's certificate: an export must not have the cluster secret.
            - name: secrets
              secret:
                secretName: {{ include "holdfast.name" (list $ "operator") }}
                items: [{key: ca.pem, path: ca.pem}]
            {{- include "holdfast.lastVolumes" $values | nindent 12 }}
{{- end }}
