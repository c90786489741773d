//! The problems that a node's status and `raft-ctl health` report. The doc comments become the
//! meanings in docs/guide/reference/health-reasons.md, so their links are relative to that page.

text_enum! {
    /// The kind of a health problem.
    HealthCode {
        // Leadership
        /// The cluster hasn't been bootstrapped yet.
        NotFormed = "not_formed",
        /// There is no leader, or `raft-ctl` or the named node can't reach it.
        NoLeader = "no_leader",
        /// A node acts as leader, but no majority of the voters follows it.
        NoQuorum = "no_quorum",
        /// No leader can be elected, because members that were absent at bootstrap can't vote until
        /// a leader has recorded them.
        VotesMissing = "votes_missing",
        /// The node lacks an entry that it has lost, or that another member has reported, and votes only for a candidate
        /// with that entry.
        EntriesMissing = "entries_missing",

        // Members and network
        /// The node doesn't respond to `raft-ctl`.
        NodeDown = "node_down",
        /// The member has been absent since the cluster was bootstrapped.
        NeverSeen = "never_seen",
        /// The node is applying its log after a start, or loading a snapshot.
        Replaying = "replaying",
        /// The node is more than 1,000 entries and more than 5 s behind.
        Lagging = "lagging",
        /// The node isn't [in sync](../how-to/monitoring.md#in-sync), so it wouldn't count towards a
        /// commit.
        OutOfSync = "out_of_sync",
        /// Two running members have no connection to each other.
        LinkDown = "link_down",
        /// A host, or the link between two members, [loses packets](../how-to/monitoring.md#bad-links).
        PacketLoss = "packet_loss",
        /// A member rejects the node's handshake.
        Rejected = "rejected",

        // Lost or copied data directories
        /// The node can't vote, because its data directory is empty, or is an old copy that lacks
        /// entries or terms that the node has acknowledged.
        DataLost = "data_lost",
        /// The node can't vote, because it may lack writes that it has acknowledged. Another
        /// process has used its identity, or it has quarantined its log.
        Suspended = "suspended",
        /// Two nodes have conflicting logs, for example after an old copy helped to elect a leader.
        Forked = "forked",
        /// The node has quarantined writes that the cluster has lost.
        EntriesSetAside = "entries_set_aside",
        /// The node has kept a copy of a log that was too old to compare with the leader's.
        LogUnverified = "log_unverified",
        /// A second process uses the node number of a running member.
        SecondClaimant = "second_claimant",
        /// Nodes of two different clusters use the same cluster name.
        OtherCluster = "other_cluster",

        // Stalled writes and disks
        /// A script, a command or a custom state machine has blocked all writes for 2 s.
        WritesBlocked = "writes_blocked",
        /// No majority has stored a pending write for max(2 s, election timeout).
        CommitStalled = "commit_stalled",
        /// The node's p99 sync latency over the last 20 s exceeds 250 ms.
        SlowSync = "slow_sync",
        /// One disk write has been pending for max(1 s, election timeout).
        DiskStill = "disk_still",
        /// The node's disk is full or doesn't respond.
        DiskBad = "disk_bad",
        /// The node runs with `Sync = none`, so a power failure may lose acknowledged writes.
        SyncNone = "sync_none",
        /// The node's data directory, or a part of it, is on tmpfs or ramfs, so a restart of the host
        /// loses the data. A node on a loopback address only warns of this.
        FilesInMemory = "files_in_memory",

        // Data integrity
        /// Nodes report different state hashes at the same log index. The cause is a bug or faulty
        /// RAM.
        StateDiffers = "state_differs",
        /// Two nodes have different states, and neither state has a majority. Neither node serves
        /// snapshots of its state.
        StateDisputed = "state_disputed",
        /// The node's `SerdeMachine` can't decode its own snapshot. No data is lost, but the log
        /// grows until the leader rejects writes.
        SnapshotUnrestorable = "snapshot_unrestorable",
        /// The running node has found a file
        /// [missing or corrupt](../how-to/troubleshooting.md#corruption-on-a-running-node), and hasn't
        /// replaced it yet.
        BadRead = "bad_read",
        /// All voters have lost committed entries at the end of their logs.
        WritesLost = "writes_lost",

        // Capacity
        /// The node has been [overloaded](limits.md#overload) for 2 s, by writes or by large replies.
        Overloaded = "overloaded",
        /// The data has reached 90 % of [what the volume can hold](limits.md#disk).
        DiskLow = "disk_low",
        /// The data has outgrown the volume. As leader, the node rejects writes that add data.
        VolumeFull = "volume_full",
        /// The node hasn't been able to measure its volume for 10 s, so it can't keep the data within
        /// it.
        VolumeUnmeasured = "volume_unmeasured",
        /// The file system has no space or no inodes left for the log.
        DiskFull = "disk_full",
        /// The node needs at least 90 % of [`MaxMemory`](limits.md#memory).
        MemoryLow = "memory_low",
        /// The node has reached `MaxMemory`, so the leader rejects writes that add data.
        MemoryFull = "memory_full",
        /// Clients use 90 % of the connections that the file descriptor limit allows.
        FewDescriptors = "few_descriptors",
        /// The node has reached its connection limit, and rejects further clients.
        ClientsFull = "clients_full",

        // Security
        /// The node lets every client do everything.
        PermissionsIgnored = "permissions_ignored",
        /// A gate with `RequireLogin = False` lets clients that don't log in act as an admin.
        AnonymousAdmin = "anonymous_admin",
        /// The node has `RequirePermissions`, and serves no client because permissions are off.
        PermissionsOff = "permissions_off",
        /// The node's certificate or its CA expires soon, or has expired.
        CertificateEnds = "certificate_ends",
        /// The node couldn't load changed certificate files, and still uses the previous ones.
        CertificatesNotLoaded = "certificates_not_loaded",
        /// The running nodes don't all trust the same CAs.
        CasDiffer = "cas_differ",
        /// The certificate that `raft-ctl` uses, or its CA, expires soon.
        ClientCertificateEnds = "client_certificate_ends",

        // Backups
        /// The directory given to `health --backups` can't be listed, or has no backup from the
        /// last two days.
        BackupOld = "backup_old",
        /// The archive lags by more than `MaxArchiveAge`, or its files haven't been checked for
        /// max(`MaxArchiveAge`, 1 minute). A restarted leader waits at most a minute for the
        /// archiver, and not at all unless the archive was up to date.
        ArchiveOld = "archive_old",
        /// The archive can't restore the current state: a file is missing or corrupt, entries are
        /// missing, or the backup storage is full.
        ArchiveBroken = "archive_broken",
        /// Attempts to store a full backup have kept failing for min(45 s, `--base-interval`), or a
        /// full backup is late by more than max(1 hour, `--base-interval`).
        ArchiveBaseOverdue = "archive_base_overdue",
    }
}
