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
            - |
              if [ "`cat /etc/raft/helm/hook`" != pre-rollback ] && [ "`busybox date +%s`" -lt "$1" ]; then
                exec raft-ctl bootstrap --timeout=10m
              fi
              echo 'The installation is over, so nothing was done. For a new, empty cluster, run raft-ctl bootstrap.'
            - bootstrap
            # The deadline. Whatever starts this pod after it might find a cluster that has lost its volumes.
            - {{ now | dateModify "1h" | unixEpoch | quote }}
          {{- include "raft.container" $component | nindent 10 }}
            - name: hook
              mountPath: /etc/raft/helm
              readOnly: true
{{- end }}
