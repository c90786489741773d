{{/* Not empty if the nodes have certificates. */}}
{{- define "raft.hasTls" -}}
{{- if and .Values.tls.secretName .Values.tls.issuerRef -}}
{{- fail "set only one of tls.secretName and tls.issuerRef" -}}
{{- else if or .Values.tls.secretName .Values.tls.issuerRef -}}
true
{{- end -}}
{{- end }}

{{/* The Secret with the certificate that gates show their clients. */}}
{{- define "raft.gateSecret" -}}
{{- if not (or .Values.gate.tls.secretName .Values.tls.issuerRef) -}}
{{- fail "gate.tls.enabled needs gate.tls.secretName or tls.issuerRef" -}}
{{- end -}}
{{ .Values.gate.tls.secretName | default (print (include "raft.name" .) "-gate-tls") }}
{{- end }}

{{/*
The Directory of [Tls]. It takes a list of the root and a component. Gates get no key of a node. Each node gets
those of all nodes: the pods of a StatefulSet have the same volumes, and a mount with subPath misses renewals.
*/}}
{{- define "raft.tlsVolume" -}}
{{- $root := first . -}}
{{- $owners := list "client" -}}
{{- if eq (last .) "node" -}}
{{- range $index := until (int $root.Values.node.replicas) -}}
{{- $owners = append $owners (printf "node-%d" (add1 $index)) -}}
{{- end -}}
{{- end -}}
- name: tls
  projected:
    # The programs refuse a key that everybody may read.
    defaultMode: {{ 0440 }}
    sources:
      {{- with $root.Values.tls.secretName }}
      - secret:
          name: {{ quote . }}
          items:
            - {key: ca.pem, path: ca.pem}
            {{- range $owners }}
            - {key: {{ . }}.pem, path: {{ . }}.pem}
            - {key: {{ . }}.key, path: {{ . }}.key}
            {{- end }}
      - secret:
          name: {{ quote . }}
          optional: true
          items:
            - {key: revoked.pem, path: revoked.pem}
      {{- else }}
      {{- range $owners }}
      - secret:
          name: {{ include "raft.name" $root }}-{{ . }}-tls
          items:
            - {key: tls.crt, path: {{ . }}.pem}
            - {key: tls.key, path: {{ . }}.key}
            {{- if eq . "client" }}
            - {key: ca.crt, path: ca.pem}
            {{- end }}
      {{- end }}
      {{- end }}
{{- end }}
