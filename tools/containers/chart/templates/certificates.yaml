{{- if .Values.tls.issuerRef }}
{{- $name := include "raft.name" . }}
{{- $suffix := printf "%s.raft.internal" .Values.clusterName }}
{{- $client := dict "names" (list (print "user-admin." $suffix)) "usages" (list "client auth") }}
{{- $certificates := dict "client" $client }}
{{- if include "raft.podCertificate" . | eq "host" }}
{{- $_ := set $certificates "host" (dict "names" (list (print "user-host." $suffix)) "usages" (list "client auth")) }}
{{- end }}
{{- range $index := until (int .Values.node.replicas) }}
{{- $owner := printf "node-%d" (add1 $index) }}
{{- $names := list (print $owner "." $suffix) }}
{{- $_ := set $certificates $owner (dict "names" $names "usages" (list "server auth" "client auth")) }}
{{- end }}
{{- if and .Values.gate.tls.enabled (not .Values.gate.tls.secretName) }}
{{- $short := print $name "." .Release.Namespace }}
{{- $names := list $name $short (print $short ".svc") (print $name "." (include "raft.domain" .)) }}
{{- $_ := set $certificates "gate" (dict "names" $names "usages" (list "server auth")) }}
{{- end }}
{{- range $owner, $certificate := $certificates }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $owner }}
  labels:
    {{- include "raft.labels" (list $ "tls") | nindent 4 }}
spec:
  secretName: {{ $name }}-{{ $owner }}-tls
  issuerRef: {{ toJson $.Values.tls.issuerRef }}
  dnsNames: {{ toJson $certificate.names }}
  usages: {{ prepend $certificate.usages "digital signature" | toJson }}
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
{{- end }}
{{- end }}
