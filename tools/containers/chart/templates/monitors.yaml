{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "raft.name" . }}
{{- range $component, $port := dict "node" "http" "gate" "etcd" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-{{ $component }}
  labels:
    {{- include "raft.labels" (list $ $component) | nindent 4 }}
    {{- with $.Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "raft.selector" (list $ $component) | nindent 6 }}
  endpoints:
    - port: {{ $port }}
      path: /metrics
      interval: {{ $.Values.serviceMonitor.interval }}
      {{- if and (eq $component "gate") $.Values.gate.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ $.Release.Namespace }}.svc
        ca:
          secret: {name: {{ include "raft.gateSecret" $ | quote }}, key: ca.crt}
      {{- end }}
      relabelings:
        # The alerts take each job whose name begins with "raft" for the nodes of one cluster.
        - action: replace
          targetLabel: job
          replacement: {{ eq $component "node" | ternary "raft" "gate" }}/{{ $.Release.Namespace }}/{{ $name }}
{{- end }}
{{- end }}
