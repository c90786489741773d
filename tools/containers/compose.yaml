# Three nodes on one machine, each with a gate. See docs/guide/how-to/containers.md.
# Another name makes another cluster, with volumes of its own.
name: ${RAFT_CLUSTER_NAME:-raft}

x-node: &node
  image: ${IMAGE:-localhost/raft:latest}
  environment:
    RAFT_NODES: raft-1=raft-1:3111,raft-2=raft-2:3111,raft-3=raft-3:3111
    RAFT_CLUSTER_NAME: ${RAFT_CLUSTER_NAME:-raft}
    RAFT_CLUSTER_FORMCLUSTER: ${RAFT_CLUSTER_FORMCLUSTER:-yes}
    RAFT_CLUSTER_AUTOJOIN: "True"
    RAFT_CLUSTER_DATADIRECTORY: /var/lib/raft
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

services:
  raft-1:
    <<: *node
    command: raft --node 1 --gate --listen 0.0.0.0 --http 0.0.0.0:8111
    volumes: ["data-1:/var/lib/raft"]
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:26379:26379", "127.0.0.1:2379:2379"]
  raft-2:
    <<: *node
    command: raft --node 2 --gate --listen 0.0.0.0 --http 0.0.0.0:8111
    volumes: ["data-2:/var/lib/raft"]
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:26380:26379", "127.0.0.1:2380:2379"]
  raft-3:
    <<: *node
    command: raft --node 3 --gate --listen 0.0.0.0 --http 0.0.0.0:8111
    volumes: ["data-3:/var/lib/raft"]
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:26381:26379", "127.0.0.1:2381:2379"]

volumes:
  data-1:
  data-2:
  data-3:
