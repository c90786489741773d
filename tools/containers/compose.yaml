# Three nodes on one machine, each with a gate. Run `raft-ctl init` beside this file first, as
# docs/guide/how-to/containers.md describes.
# Another name makes another cluster, with volumes of its own.
name: ${RAFT_CLUSTER_NAME:-raft}

x-node: &node
  image: ${IMAGE:-localhost/raft:latest}
  # Only their owner can read the directories of `raft-ctl init`. The group may write to a new volume.
  user: "${NODE_UID:?for a new cluster, set it in .env to the user id that owns node-1. To keep an existing cluster
    open and without TLS, set NODE_UID=10001, RAFT_TLS_MODE=off and RAFT_GATE_REQUIRELOGIN=false there, and create the
    empty directories node-1 to node-3. See docs/guide/how-to/containers.md}:10001"
  environment:
    # These replace the addresses in raft.ini, which are for raft-ctl outside of the containers.
    RAFT_NODES: raft-1=raft-1:3111,raft-2=raft-2:3111,raft-3=raft-3:3111
    # Nodes without their volumes wait. Only `raft-ctl bootstrap` creates a cluster.
    RAFT_CLUSTER_FORMCLUSTER: "False"
    RAFT_CLUSTER_AUTOJOIN: "True"
    RAFT_CLUSTER_DATADIRECTORY: /var/lib/raft
    # A node that can't read its directory fails, instead of starting without TLS.
    RAFT_TLS_MODE: ${RAFT_TLS_MODE:-require}
    RAFT_TLS_DIRECTORY: /etc/raft/tls
    # These two come from raft.ini, unless .env has them.
    RAFT_CLUSTER_NAME:
    RAFT_GATE_REQUIRELOGIN:
    RAFT_GATE_SENTINEL: 0.0.0.0:26379
    # The rest of mem_limit is for the gate and the kernel.
    RAFT_STORAGE_MAXMEMORY: 1GiB
  mem_limit: 2g
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    # Both the node and its gate are ready. Docker may set http_proxy, and this wget ignores no_proxy.
    test: [CMD, wget, -q, -Y, "off", -O, /dev/null, "http://127.0.0.1:8111/readyz", "http://127.0.0.1:2379/readyz"]
    interval: 5s
    timeout: 5s
    start_period: 1m

x-directory: &directory
  type: bind
  target: /etc/raft
  read_only: true
  bind: {create_host_path: false}

services:
  raft-1:
    <<: *node
    command: raft --node 1 --gate --listen 0.0.0.0 --http 0.0.0.0:8111
    volumes: ["data-1:/var/lib/raft", {<<: *directory, source: ./node-1}]
    ports: ["127.0.0.1:3111:3111", "127.0.0.1:6379:6379", "127.0.0.1:26379:26379", "127.0.0.1:2379:2379"]
  raft-2:
    <<: *node
    command: raft --node 2 --gate --listen 0.0.0.0 --http 0.0.0.0:8111
    volumes: ["data-2:/var/lib/raft", {<<: *directory, source: ./node-2}]
    ports: ["127.0.0.1:3112:3111", "127.0.0.1:6380:6379", "127.0.0.1:26380:26379", "127.0.0.1:2380:2379"]
  raft-3:
    <<: *node
    command: raft --node 3 --gate --listen 0.0.0.0 --http 0.0.0.0:8111
    volumes: ["data-3:/var/lib/raft", {<<: *directory, source: ./node-3}]
    ports: ["127.0.0.1:3113:3111", "127.0.0.1:6381:6379", "127.0.0.1:26381:26379", "127.0.0.1:2381:2379"]

volumes:
  data-1:
  data-2:
  data-3:
