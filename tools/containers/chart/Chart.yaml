apiVersion: v2
name: raft
description: A replicated key-value store for Redis and etcd clients
# tools/containers/publish sets both to the version of the release.
version: 0.0.0
appVersion: latest
# The pods of a StatefulSet can be numbered from 1 since this version.
kubeVersion: ">=1.27.0-0"
