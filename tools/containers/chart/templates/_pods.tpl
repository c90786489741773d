{{/* What all pods have in common. Each template takes a list of the root and a component. */}}

{{- define "raft.podMetadata" -}}
labels:
  {{- include "raft.labels" . | nindent 2 }}
{{- with (get (first .).Values (last .)).podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* It ends with `volumes`, so that the caller can add some. */}}
{{- define "raft.podSpec" -}}
{{- $root := first . -}}
{{- $values := get $root.Values (last .) -}}
{{- $selector := dict "matchLabels" (include "raft.selector" . | fromYaml) -}}
{{- $apart := dict "topologyKey" $values.topologyKey "labelSelector" $selector -}}
automountServiceAccountToken: false
# The variables for a Service named raft-gate would look like settings.
enableServiceLinks: false
securityContext: {{ toJson $root.Values.podSecurityContext }}
{{- with $root.Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- range $key, $value := pick $values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- if $values.antiAffinity }}
affinity:
  podAntiAffinity:
    {{- if eq $values.antiAffinity "required" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - {{ toJson $apart }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm: {{ toJson $apart }}
    {{- end }}
{{- end }}
volumes:
  - name: tmp
    emptyDir: {}
  {{- if include "raft.hasTls" $root }}
  {{- include "raft.tlsVolume" . | nindent 2 }}
  {{- end }}
  {{- range $volume := deepCopy ($values.extraVolumes | default list) }}
  {{- /* The programs reject a token or key that everybody may read, which is the default of a Secret. */}}
  {{- $files := $volume.secret | default $volume.projected }}
  {{- if and $files (not (hasKey $files "defaultMode")) }}
  {{- $_ := set $files "defaultMode" 0440 }}
  {{- end }}
  - {{ toJson $volume }}
  {{- end }}
{{- end }}

{{/* It ends with `volumeMounts`, so that the caller can add some. */}}
{{- define "raft.container" -}}
{{- $root := first . -}}
{{- $values := get $root.Values (last .) -}}
{{- $image := $root.Values.image -}}
{{- $repository := required "set image.repository to where you have pushed the image" $image.repository -}}
image: {{ printf "%s:%s" $repository ($image.tag | default $root.Chart.AppVersion) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
{{- with $values.extraArgs }}
args: {{ toJson . }}
{{- end }}
{{- with $values.envSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
env:
  - name: TMPDIR
    value: /tmp
  - name: POD_NAME
    valueFrom:
      fieldRef:
        fieldPath: metadata.name
  {{- include "raft.environment" $root | trim | nindent 2 }}
resources: {{ toJson $values.resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
volumeMounts:
  - name: tmp
    mountPath: /tmp
  {{- if include "raft.hasTls" $root }}
  - name: tls
    mountPath: /etc/raft/tls
    readOnly: true
  {{- end }}
  {{- range $values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* This one takes the port and scheme of the pages. A restart doesn't bring a majority back, so /livez ignores that. */}}
{{- define "raft.probes" -}}
livenessProbe:
  httpGet: {path: /livez, port: {{ .port }}, scheme: {{ .scheme }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: {{ .port }}, scheme: {{ .scheme }}}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 3
{{- end }}
