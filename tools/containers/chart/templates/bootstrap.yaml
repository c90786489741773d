{{- /*
Only `helm install` bootstraps. The Job is no hook, since with --wait a post-install hook runs once the pods are ready.
For `helm template`, every run is an installation. It can't look anything up, whereas a cluster returns at least an
empty list.
*/}}
{{- if and .Release.IsInstall (include "raft.bootstrapsOnRequest" .) (lookup "v1" "Service" .Release.Namespace "") }}
{{- $name := print (include "raft.name" .) "-bootstrap" }}
{{- /* Its pod is like a gate's. */}}
{{- $values := omit .Values "bootstrap" }}
{{- $_ := set $values "bootstrap" (omit .Values.gate "extraArgs" "antiAffinity") }}
{{- $component := list (dict "Values" $values "Release" .Release "Chart" .Chart) "bootstrap" }}
{{- /* A rollback to the first revision creates the Job again. This tells it so. */}}
{{- range $hook := list "pre-install" "pre-rollback" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "raft.labels" $component | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hook }}
data:
  hook: {{ $hook }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels:
    {{- include "raft.labels" $component | nindent 4 }}
spec:
  # A pod that starts much later might find a cluster that has lost its volumes.
  activeDeadlineSeconds: 3600
  template:
    metadata:
      {{- include "raft.podMetadata" $component | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- include "raft.podSpec" $component | nindent 6 }}
        - name: hook
          configMap: {name: {{ $name }}, optional: true}
      containers:
        - name: bootstrap
          command:
            - sh
            - -c
            - '[ "`cat /etc/raft/helm/hook`" = pre-rollback ] || exec raft-ctl bootstrap --timeout=10m'
          {{- include "raft.container" $component | nindent 10 }}
            - name: hook
              mountPath: /etc/raft/helm
              readOnly: true
{{- end }}
