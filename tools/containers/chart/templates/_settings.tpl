{{/* MaxMemory for a limit such as 1.5Gi. */}}
{{- define "raft.maxMemory" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 -}}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) -}}
{{- $bytes := mulf (trimSuffix $unit (toString .)) (get $units $unit) -}}
{{- $mebibytes := divf (mulf $bytes 0.8) $units.Mi | int -}}
{{- if lt $mebibytes 64 -}}
{{- fail (printf "node.resources.limits.memory is %v: give at least 80Mi" .) -}}
{{- end -}}
{{ $mebibytes }}MiB
{{- end }}

{{/*
The value of RAFT_NODES. The label of a node is the name of its pod. The addresses have release and namespace, by which
nodes tell installations apart. A generated Name or ClusterId would lock out existing volumes, and a template can't
know whether there are any: under `helm template`, each run is an installation, and `lookup` finds nothing.
*/}}
{{- define "raft.nodes" -}}
{{- $name := include "raft.name" . -}}
{{- $nodes := list -}}
{{- range $index := until (int .Values.node.replicas) -}}
{{- $pod := printf "%s-%d" $name (add1 $index) -}}
{{- $nodes = append $nodes (printf "%s=%s.%s-nodes.%s:3111" $pod $pod $name (include "raft.domain" $)) -}}
{{- end -}}
{{ join "," $nodes }}
{{- end }}

{{/* The whole configuration, as variables. `kubectl exec` gives them to raft-ctl, too. */}}
{{- define "raft.environment" -}}
{{- $variables := dict "RAFT_NODES" (include "raft.nodes" .) -}}
{{- $_ := set $variables "RAFT_CLUSTER_NAME" .Values.clusterName -}}
{{- $_ = set $variables "RAFT_CLUSTER_DATADIRECTORY" "/var/lib/raft" -}}
{{- /* Unlike the address of a pod, this name is in the gates' certificate. */ -}}
{{- $service := printf "%s.%s.svc:6379" (include "raft.name" .) .Release.Namespace -}}
{{- $_ = set $variables "RAFT_GATE_SENTINELADDRESS" $service -}}
{{- with ((.Values.node.resources).limits).memory -}}
{{- $_ = set $variables "RAFT_STORAGE_MAXMEMORY" (include "raft.maxMemory" .) -}}
{{- end -}}
{{- if .Values.archive.target -}}
{{- $_ = set $variables "RAFT_CLUSTER_MAXARCHIVEAGE" "1m" -}}
{{- end -}}
{{- if include "raft.hasTls" . -}}
{{- $_ = set $variables "RAFT_TLS_MODE" "require" -}}
{{- $_ = set $variables "RAFT_TLS_DIRECTORY" "/etc/raft/tls" -}}
{{- end -}}
{{- range $section, $keys := .Values.settings -}}
{{- range $key, $value := $keys -}}
{{- $variable := regexReplaceAll "[^A-Z0-9]" (printf "RAFT_%s_%s" $section $key | upper) "_" -}}
{{- /* toString would make 1e+06 of a million. */ -}}
{{- $_ = set $variables $variable (kindIs "string" $value | ternary $value (toJson $value)) -}}
{{- end -}}
{{- end -}}
{{- range $variable, $value := $variables }}
- name: {{ $variable }}
  value: {{ quote $value }}
{{- end }}
{{- end }}
