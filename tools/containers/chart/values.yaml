image:
  # Where you have pushed the image. A published chart has this filled in.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# `Name` of [Cluster]. It is part of the names in certificates, and can't be changed later. With
# tls.secretPrefix, leave it as it is: the name comes from `raft-ctl init`.
clusterName: raft
clusterDomain: cluster.local
# "[::]" for pods with IPv6 addresses.
listenAddress: 0.0.0.0

# Keys of raft.ini by section, for nodes and gates. They override what the chart and raft.ini set.
settings:
  Cluster:
    AutoJoin: true

node:
  # Before you lower this, remove the nodes with `raft-ctl members rm`.
  replicas: 3
  storage:
    # Choose one with ext4 or XFS. If this is empty, Kubernetes uses its default class.
    className: ""
    # To raise this later, follow docs/guide/how-to/containers.md.
    size: 10Gi
  resources:
    requests:
      cpu: 500m
    limits:
      # MaxMemory is four fifths of this.
      memory: 2Gi
  # required: no two pods share a value of topologyKey. preferred: they may, if there is no other place.
  antiAffinity: required
  topologyKey: kubernetes.io/hostname
  # How long a node may take to read or repair its data.
  startupSeconds: 1800
  # New pods mount their volumes but run no node, as `raft-ctl recover` needs it.
  maintenance: false
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  extraArgs: []
  extraVolumes: []
  extraVolumeMounts: []

gate:
  replicas: 2
  serviceType: ClusterIP
  resources:
    requests:
      cpu: 250m
      memory: 128Mi
    limits:
      memory: 1Gi
  antiAffinity: preferred
  topologyKey: kubernetes.io/hostname
  # How long a gate goes on serving once its pod is deleted, so that the Service stops sending it clients first.
  drainSeconds: 5
  # The port of the gates that serves the Service's 26379. Gates of version 0.9 have only `redis`.
  sentinelTarget: sentinel
  # TLS between clients and gates.
  tls:
    enabled: false
    # A Secret with tls.crt and tls.key. If this is empty, tls.issuerRef issues the certificate.
    secretName: ""
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  extraArgs: []
  extraVolumes: []
  extraVolumeMounts: []

# The continuous backup.
archive:
  # s3://BUCKET/PREFIX, or a directory in extraVolumeMounts that several pods may mount. If this is empty, there is none.
  target: ""
  # A Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL.
  envSecret: ""
  # A Secret whose key `token` has the token of a user with the backup privilege.
  tokenSecret: ""
  # How far back you can restore. If this is empty, the archive keeps its period, which is 7d for a new one.
  keep: ""
  # Public keys of age. Without any, the archive isn't encrypted.
  recipients: []
  # A job that replays the whole archive. It has the resources of a node.
  verify:
    # If this is empty, there is none.
    schedule: 0 3 * * *
    # A Secret with the private key as archive.key.
    identitySecret: ""
  resources:
    requests:
      cpu: 100m
    limits:
      memory: 256Mi
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  extraArgs: []
  extraVolumes: []
  extraVolumeMounts: []

# TLS for all connections to nodes. Set one of the three.
tls:
  # The Secret PREFIX-N has the files of the directory node-N, which `raft-ctl init` writes.
  secretPrefix: ""
  # A Secret with certificates from another CA: ca.pem, client.pem, client.key, node-N.pem and node-N.key.
  secretName: ""
  # An issuer of cert-manager that signs only for this cluster, such as {name: raft-ca}.
  issuerRef: {}

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# On OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
