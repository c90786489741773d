{{- $name := include "raft.name" . -}}
{{- $component := list . "node" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels:
    {{- include "raft.labels" $component | nindent 4 }}
spec:
  clusterIP: None
  # The nodes need each other to become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "raft.selector" $component | nindent 4 }}
  ports:
    - {name: raft, port: 3111, targetPort: raft}
    - {name: http, port: 8111, targetPort: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "raft.labels" $component | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.node.replicas }}
  # Pod N is node N.
  ordinals:
    start: 1
  # All pods start at once. An update still restarts one at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "raft.selector" $component | nindent 6 }}
  template:
    metadata:
      {{- include "raft.podMetadata" $component | nindent 6 }}
    spec:
      {{- include "raft.podSpec" $component | nindent 6 }}
      containers:
        - name: node
          ports:
            - {name: raft, containerPort: 3111}
            - {name: http, containerPort: 8111}
          {{- if .Values.node.maintenance }}
          # Without a handler, the first process of a container ignores SIGTERM.
          command: [sh, -c, "trap 'exit 0' TERM; while true; do sleep 1; done"]
          # The pod is never ready. So no rolling update goes on to stop the other nodes.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
          {{- else }}
          command:
            - raft
            - --node=$(POD_NAME)
            - --listen={{ .Values.listenAddress }}:3111
            - --http={{ .Values.listenAddress }}:8111
          # This page answers once the node has read its data.
          startupProbe:
            httpGet: {path: /metrics, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: {{ div .Values.node.startupSeconds 2 }}
          {{- include "raft.probes" (dict "port" "http" "scheme" "HTTP") | nindent 10 }}
          {{- end }}
          {{- include "raft.container" $component | nindent 10 }}
            - name: data
              mountPath: /var/lib/raft
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.node.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.node.storage.size }}
