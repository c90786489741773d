{{/* Not empty if the nodes have certificates. */}}
{{- define "raft.hasTls" -}}
{{- $sources := list .Values.tls.secretPrefix .Values.tls.secretName .Values.tls.issuerRef | compact -}}
{{- if gt (len $sources) 1 -}}
{{- fail "set only one of tls.secretPrefix, tls.secretName and tls.issuerRef" -}}
{{- else if $sources -}}
true
{{- end -}}
{{- end }}

{{/* The Certificate that becomes the pods' client.pem: `host` has no rights, and `client` is the user admin. */}}
{{- define "raft.podCertificate" -}}
{{ include "raft.requiresPermissions" . | empty | ternary "client" "host" }}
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
{{- $tls := $root.Values.tls -}}
{{- $nodes := list -}}
{{- if eq (last .) "node" -}}
{{- $nodes = untilStep 1 (add1 $root.Values.node.replicas | int) 1 -}}
{{- end -}}
- name: tls
  projected:
    # The programs refuse a key that everybody may read.
    defaultMode: {{ 0440 }}
    sources:
      {{- if $tls.issuerRef }}
      - secret:
          name: {{ include "raft.name" $root }}-{{ include "raft.podCertificate" $root }}-tls
          items:
            - {key: ca.crt, path: ca.pem}
            - {key: tls.crt, path: client.pem}
            - {key: tls.key, path: client.key}
      {{- range $nodes }}
      - secret:
          name: {{ include "raft.name" $root }}-node-{{ . }}-tls
          items:
            - {key: tls.crt, path: node-{{ . }}.pem}
            - {key: tls.key, path: node-{{ . }}.key}
      {{- end }}
      {{- else }}
      {{- /* Every installation has node 1, so its directory supplies what all pods share. */}}
      {{- $shared := $tls.secretName | default (print $tls.secretPrefix "-1") }}
      - secret:
          name: {{ quote $shared }}
          items:
            - {key: ca.pem, path: ca.pem}
            - {key: client.pem, path: client.pem}
            - {key: client.key, path: client.key}
            {{- if $tls.secretPrefix }}
            - {key: raft.ini, path: raft.ini}
            {{- end }}
      - secret:
          name: {{ quote $shared }}
          optional: true
          items:
            - {key: revoked.pem, path: revoked.pem}
      {{- range $nodes }}
      - secret:
          name: {{ $tls.secretName | default (print $tls.secretPrefix "-" .) | quote }}
          items:
            - {key: node-{{ . }}.pem, path: node-{{ . }}.pem}
            - {key: node-{{ . }}.key, path: node-{{ . }}.key}
      {{- end }}
      {{- end }}
{{- end }}
