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
      containers:
        - name: archive
          command:
            - raft-ctl
            - backup
            - follow
            - {{ quote .Values.archive.target }}
            {{- with .Values.archive.keep }}
            - {{ print "--keep=" . | quote }}
            {{- end }}
            {{- range .Values.archive.recipients }}
            - {{ print "--recipient=" . | quote }}
            {{- end }}
          {{- include "raft.container" $component | nindent 10 }}
{{- end }}
