{{- if .Values.archive.target }}
{{- $component := list . "archive" -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "raft.name" . }}-archive
  labels:
    {{- include "raft.labels" $component | nindent 4 }}
spec:
  # Two archivers do no harm, so an upgrade starts the new one before it stops the old one.
  replicas: 1
  selector:
    matchLabels:
      {{- include "raft.selector" $component | nindent 6 }}
  template:
    metadata:
      {{- include "raft.podMetadata" $component | nindent 6 }}
    spec:
      {{- include "raft.podSpec" $component | nindent 6 }}
        {{- with .Values.archive.tokenSecret }}
        - name: archive-token
          secret:
            secretName: {{ quote . }}
            defaultMode: {{ 0440 }}
        {{- end }}
      containers:
        - name: archive
          command:
            - raft-ctl
            - backup
            - follow
            - {{ quote .Values.archive.target }}
            {{- if .Values.archive.tokenSecret }}
            - --token-file=/etc/raft/archive/token
            {{- end }}
            {{- with .Values.archive.keep }}
            - {{ print "--keep=" . | quote }}
            {{- end }}
            {{- range .Values.archive.recipients }}
            - {{ print "--recipient=" . | quote }}
            {{- end }}
          {{- include "raft.container" $component | nindent 10 }}
            {{- if .Values.archive.tokenSecret }}
            - name: archive-token
              mountPath: /etc/raft/archive
              readOnly: true
            {{- end }}
{{- end }}
