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

{{/* The variables for `settings`, as JSON. */}}
{{- define "raft.settings" -}}
{{- $variables := dict -}}
{{- range $section, $keys := .Values.settings -}}
{{- range $key, $value := $keys -}}
{{- $variable := regexReplaceAll "[^A-Z0-9]" (printf "RAFT_%s_%s" $section $key | upper) "_" -}}
{{- /* toString would make 1e+06 of a million. */ -}}
{{- $text := kindIs "string" $value | ternary $value (toJson $value) -}}
{{- if and (eq $variable "RAFT_TLS_MODE") (eq $text "false") -}}
{{- /* That is how YAML reads the word without quotes. */ -}}
{{- $text = "off" -}}
{{- end -}}
{{- if not (kindIs "invalid" $value) -}}
{{- $_ := set $variables $variable $text -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ toJson $variables }}
{{- end }}

{{/* Not empty if the cluster has permissions from its first request, as it has with the raft.ini of `init`. */}}
{{- define "raft.requiresPermissions" -}}
{{- $default := empty .Values.tls.secretPrefix | ternary "false" "true" -}}
{{- $switch := (include "raft.settings" . | fromJson).RAFT_CLUSTER_REQUIREPERMISSIONS | default $default -}}
{{- if has (lower $switch) (list "true" "yes" "on" "1") -}}
true
{{- end -}}
{{- end }}

{{/*
Not empty if the chart turns FormCluster off, and bootstraps with a Job. A cluster in memory must form after each
outage, and an operator who has turned FormCluster off in `settings` wants no new cluster at all.
*/}}
{{- define "raft.bootstrapsOnRequest" -}}
{{- $settings := include "raft.settings" . | fromJson -}}
{{- $isInMemory := get $settings "RAFT_CLUSTER_STORAGECLASS" | lower | eq "inmemorystorage" -}}
{{- $isOff := list "false" "no" "off" "0" | has (get $settings "RAFT_CLUSTER_FORMCLUSTER" | lower) -}}
{{- if not (or $isInMemory $isOff) -}}
true
{{- end -}}
{{- end }}

{{/*
The configuration, as variables. `kubectl exec` gives them to raft-ctl, too. The defaults are here, since
`helm upgrade --reuse-values` ignores a new values.yaml.
*/}}
{{- define "raft.environment" -}}
{{- $variables := dict "RAFT_NODES" (include "raft.nodes" .) -}}
{{- $_ := set $variables "RAFT_CLUSTER_DATADIRECTORY" "/var/lib/raft" -}}
{{- if .Values.tls.secretPrefix -}}
{{- $_ = set $variables "RAFT_CONFIG" "/etc/raft/tls/raft.ini" -}}
{{- end -}}
{{- /* The default name must not override that of `init --name`. */ -}}
{{- if or (not .Values.tls.secretPrefix) (ne .Values.clusterName "raft") -}}
{{- $_ = set $variables "RAFT_CLUSTER_NAME" .Values.clusterName -}}
{{- end -}}
{{- if include "raft.bootstrapsOnRequest" . -}}
{{- $_ = set $variables "RAFT_CLUSTER_FORMCLUSTER" "false" -}}
{{- end -}}
{{- if include "raft.requiresPermissions" . -}}
{{- $_ = set $variables "RAFT_CLUSTER_REQUIREPERMISSIONS" "true" -}}
{{- $_ = set $variables "RAFT_GATE_REQUIRELOGIN" "true" -}}
{{- end -}}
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
{{- range $variable, $value := include "raft.settings" . | fromJson | mergeOverwrite $variables }}
- name: {{ $variable }}
  value: {{ quote $value }}
{{- end }}
{{- end }}
