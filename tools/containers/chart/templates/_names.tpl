{{/* The name of the StatefulSet, and the start of all other names. */}}
{{- define "raft.name" -}}
{{- $name := contains "raft" .Release.Name | ternary .Release.Name (print .Release.Name "-raft") -}}
{{- /* Kubernetes appends a hash of 11 characters for a label, which may have 63. */ -}}
{{- if gt (len $name) 52 -}}
{{- fail (printf "the name %s is longer than 52 characters: shorten that of the release" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* What follows the name of a Service in DNS. */}}
{{- define "raft.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* This and the next take a list of the root and a component, such as "node". */}}
{{- define "raft.selector" -}}
app.kubernetes.io/name: raft
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "raft.labels" -}}
{{ include "raft.selector" . }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}
