{{- $name := include "raft.name" . -}}
{{- $component := list . "gate" -}}
{{- $hasTls := .Values.gate.tls.enabled -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "raft.labels" $component | nindent 4 }}
spec:
  type: {{ .Values.gate.serviceType }}
  selector:
    {{- include "raft.selector" $component | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    - {name: sentinel, port: 26379, targetPort: {{ .Values.gate.sentinelTarget | default "redis" }}}
    - {name: etcd, port: 2379, targetPort: etcd}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-gate
  labels:
    {{- include "raft.labels" $component | nindent 4 }}
spec:
  replicas: {{ .Values.gate.replicas }}
  strategy:
    rollingUpdate:
      maxSurge: 1
      # With required anti-affinity, a new gate may have no host until an old one has stopped.
      maxUnavailable: {{ eq .Values.gate.antiAffinity "required" | ternary 1 0 }}
  selector:
    matchLabels:
      {{- include "raft.selector" $component | nindent 6 }}
  template:
    metadata:
      {{- include "raft.podMetadata" $component | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: {{ add .Values.gate.drainSeconds 75 }}
      {{- include "raft.podSpec" $component | nindent 6 }}
        {{- if $hasTls }}
        - name: gate-tls
          secret:
            secretName: {{ include "raft.gateSecret" . | quote }}
            defaultMode: {{ 0440 }}
        {{- end }}
      containers:
        - name: gate
          command:
            - raft-gate
            - --redis={{ .Values.listenAddress }}:6379
            - --sentinel={{ .Values.listenAddress }}:26379
            - --etcd={{ .Values.listenAddress }}:2379
            {{- if $hasTls }}
            - --server-cert=/etc/raft/gate/tls.crt
            - --server-cert-key=/etc/raft/gate/tls.key
            {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: sentinel, containerPort: 26379}
            - {name: etcd, containerPort: 2379}
          lifecycle:
            preStop:
              exec:
                command: [sleep, {{ quote .Values.gate.drainSeconds }}]
          {{- include "raft.probes" (dict "port" "etcd" "scheme" (ternary "HTTPS" "HTTP" $hasTls)) | nindent 10 }}
          {{- include "raft.container" $component | nindent 10 }}
            {{- if $hasTls }}
            - name: gate-tls
              mountPath: /etc/raft/gate
              readOnly: true
            {{- end }}
