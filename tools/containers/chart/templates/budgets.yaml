{{- range $component := list "node" "gate" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "raft.name" $ }}-{{ $component }}
  labels:
    {{- include "raft.labels" (list $ $component) | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "raft.selector" (list $ $component) | nindent 6 }}
{{- end }}
