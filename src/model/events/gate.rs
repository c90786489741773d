//! The events that a gate logs. The parent module explains the rows.

events! {
    /// An event in a gate's log. The gate replaces the target with that of the logging module.
    GateLogEvent, default target "raft_gate";

    "## Gate events" {
        /// The gate accepts connections.
        Serving "serving" Info [cluster, etcd, nodes, redis];
        /// The gate begins to shut down.
        Stopping "stopping" Info [clients];
        /// The gate exits.
        Stopped "stopped" Info [code, reason];
        /// The gate stopped without closing its sessions, which will expire.
        SessionsLeft "sessions_left" Warn [detail, reason];
        /// A [restart](../how-to/gates.md#upgrade-a-gate) begins.
        Restarting "restarting" Info [clients];
        /// The check before a restart failed, so the gate keeps serving.
        NotRestarted "not_restarted" Error [detail, reason];
        /// After SIGHUP, the gate has reloaded its token, certificates and `NodeNames`. Other
        /// changes need a restart.
        Reloaded "reloaded" Info [detail];
        /// The gate couldn't apply changed files.
        NotReloaded "not_reloaded" Error [reason];
        /// etcd's default port is in use, so the gate serves only Redis clients.
        EtcdOff "etcd_off" Info [detail, etcd, reason];
        /// Clients on other hosts needn't log in, or would send their tokens without encryption.
        OpenToOthers "open_to_others" Warn [detail, etcd, redis];
        /// The
        /// [user in a client's certificate](../how-to/permissions.md#certificates-of-etcd-clients)
        /// is unknown, or the gate isn't an admin.
        CertificateDenied "certificate_denied" Warn [reason, user];
        /// A certificate of the gate, or its CA, expires soon.
        CertificateEnds "certificate_ends" Warn [detail];
        /// The gate can write to the cluster.
        ClusterServes "cluster_serves" Info [level, name];
        /// The gate [can't write](../how-to/monitoring.md#gate-health) to the cluster.
        ClusterWaits "cluster_waits" Warn [reason];
        /// The cluster's feature level is below 13, so the gate serves no commands.
        ClusterOutdated "cluster_outdated" Warn [detail, level, name, needed];
        /// The reachable nodes belong to
        /// [a different cluster](../how-to/recovery.md#clients-stay-with-their-cluster). The gate
        /// rejects all requests until the original cluster returns or you restart the gate.
        ClusterReplaced "cluster_replaced" Error [detail, reason];
        /// The cluster's log has become shorter.
        ClusterEmptied "cluster_emptied" Error [before, detail, index];
        /// The cluster's name differs from the name in raft.ini, so the gate rejects all requests.
        OtherCluster "other_cluster" Error [detail, expected];
        /// The file descriptor limit allows too few connections.
        FewDescriptors "few_descriptors" Warn [detail];
        /// The operating system couldn't accept a connection.
        AcceptFailed "accept_failed" Warn [reason];
        /// A client's TLS handshake failed.
        HandshakeFailed "handshake_failed" Warn [client, reason];
        /// An etcd client's connection failed, in HTTP or during a long range read.
        ConnectionFailed "connection_failed" Warn [client, reason];
        /// A client violated the Redis protocol.
        ProtocolError "protocol_error" Debug [client, reason];
        /// The gate has disconnected a client that exceeded a limit.
        ClientExpelled "client_expelled" Warn [client, reason];
        /// The gate disconnects clients so that they
        /// [notice its new role](../how-to/monitoring.md#gate-health): it has lost the leader, or the
        /// leader is back.
        ClientsDismissed "clients_dismissed" Info [clients, reason];
        /// The Sentinel port is open.
        SentinelListens "sentinel_listens" Info [sentinel];
        /// The Sentinel port now reports another gate as the master.
        MasterSwitched "master_switched" Info [host, port];
        /// A client uses a master name that isn't in `SentinelNames`, so it would miss a failover.
        SentinelNameUnknown "sentinel_name_unknown" Warn [client, detail, name];
        /// The leader doesn't [list this gate](../how-to/gates.md#gate-discovery), so the gate
        /// reports itself as the master.
        SentinelAlone "sentinel_alone" Warn [reason];
        /// A script called `redis.log`. A gate gets only the first 64 lines of each batch of
        /// commands.
        ScriptLog "script_log" Debug [level, text];
    }
}
