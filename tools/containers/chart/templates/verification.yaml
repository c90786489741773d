{{- $verify := .Values.archive.verify }}
{{- if and .Values.archive.target $verify.schedule }}
{{- if and .Values.archive.recipients (not $verify.identitySecret) }}
{{- fail "an encrypted archive needs archive.verify.identitySecret, or an empty archive.verify.schedule if you verify it elsewhere" }}
{{- end }}
{{- /* Its pod is like the archiver's, but needs the memory of a node, and no key for the cluster. */}}
{{- $pod := omit .Values.archive "extraArgs" }}
{{- $_ := set $pod "resources" .Values.node.resources }}
{{- $values := omit .Values "tls" }}
{{- $_ = set $values "tls" dict }}
{{- $_ = set $values "verify" $pod }}
{{- $component := list (dict "Values" $values "Release" .Release "Chart" .Chart) "verify" -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  # The name of a CronJob may have 52 characters.
  name: {{ include "raft.name" . | trunc 45 }}-verify
  labels:
    {{- include "raft.labels" $component | nindent 4 }}
spec:
  schedule: {{ quote $verify.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      template:
        metadata:
          {{- include "raft.podMetadata" $component | nindent 10 }}
        spec:
          restartPolicy: Never
          {{- include "raft.podSpec" $component | nindent 10 }}
            {{- with $verify.identitySecret }}
            - name: identity
              secret:
                secretName: {{ quote . }}
                defaultMode: {{ 0440 }}
            {{- end }}
          containers:
            - name: verify
              command:
                - raft-ctl
                - backup
                - verify
                - {{ quote .Values.archive.target }}
                {{- if $verify.identitySecret }}
                - --identity=/etc/raft/identity/archive.key
                {{- end }}
              {{- include "raft.container" $component | nindent 14 }}
                {{- if $verify.identitySecret }}
                - name: identity
                  mountPath: /etc/raft/identity
                  readOnly: true
                {{- end }}
{{- end }}
