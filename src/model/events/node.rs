//! The events that a node logs. The parent module explains the rows.
//!
//! Some fields are deliberately not `safe`: `user` and `reason` of rejections (a client may send its
//! token as its name), `change` of permissions (roles name keys), `script` (the digest can confirm a
//! guess of the script's source), and `detail` of `not_reloaded` (it quotes lines of the file).

use super::TransferStatus;
use crate::log_target::{DAEMON, LUA, NODE, RAFT, STORAGE, WIRE};

events! {
    /// An event in a node's log.
    LogEvent, default target NODE;

    "### Startup and shutdown" {
        /// The starting node is still reading its data directory.
        ReadingData "reading_data" Info [bytes, seconds]
            => "still reading the data directory: {bytes} bytes in {seconds}";
        /// The node has read its data. The text log shows a banner instead.
        NodeStarted "node_started" Info [boot, cluster: safe, cluster_id: safe,
            configuration: safe, data: safe, disk: safe, incarnation: safe, listening: safe,
            recovery: safe, recovery_seconds, replay_entries, tls: safe, version: safe,
            warnings: safe];
        /// The node accepts connections.
        Listening "listening" Info [address: safe] => "accepting connections at {address}";
        /// The node starts to take part in its cluster.
        Serving "serving" Info [detail: safe] => "now serving {detail}";
        /// The node is applying its log after a start.
        Replaying "replaying" Info [applied, entries]
            => "replaying the log: {applied} of {entries} entries applied";
        /// The node has finished replaying its log.
        CaughtUp "caught_up" Info [entries, seconds] => "replayed {entries} entries in {seconds}";
        /// The node's own host name doesn't resolve yet.
        HostNotFound "host_not_found" Warn [host: safe, reason: safe, tries_for_seconds];
        /// The node runs without one of its addresses. Free the port and restart the node.
        NotListening "not_listening" Warn [address: safe, reason: safe];
        /// The node runs without its HTTP port. Free the port and restart the node.
        HttpOff "http_off" Warn [address: safe, detail: safe, reason: safe];
        /// The data directory is empty, but a neighbouring directory has data. Check the node's
        /// number.
        DataElsewhere "data_elsewhere" Error [detail: safe];
        /// A restore couldn't [skip log indexes](../how-to/restore.md#indexes-after-a-restore).
        IndexesReused "indexes_reused" Warn [detail: safe];
        /// The node begins to shut down.
        Stopping "stopping" Info [detail: safe] => "stopping: {detail}";
        /// The node exits with this [exit code](../how-to/troubleshooting.md#exit-codes). A restart
        /// without a preceding `stopped` indicates a crash.
        Stopped "stopped" Info DAEMON [code, reason] => "stopped with exit code {code}: {reason}";
    }

    "### Bootstrap and membership" {
        /// The node waits for the other nodes to bootstrap a new cluster.
        WaitingToForm "waiting_to_form" Info [detail: safe, text_nodes]
            => "waiting for {text_nodes} to bootstrap: {detail}"
            => "waiting to bootstrap: {detail}";
        /// The node waits to be added to an existing cluster.
        WaitingToJoin "waiting_to_join" Info [detail: safe] => "waiting to join: {detail}";
        /// The empty node bootstraps no cluster by itself, because its
        /// [volume may be missing](../how-to/recovery.md#missing-volumes).
        BootstrapOnHold "bootstrap_on_hold" Warn [detail: safe];
        /// `raft-ctl bootstrap` has asked the empty node to bootstrap a cluster.
        BootstrapRequested "bootstrap_requested" Info [detail: safe]
            => "{detail} has requested a new cluster";
        /// The host can't [remember](../how-to/recovery.md#missing-volumes) that the node is a member.
        MemberNotRecorded "member_not_recorded" Warn [detail: safe];
        /// The node creates the bootstrap entry.
        Founding "founding" Info [detail: safe] => "bootstrapping {detail}";
        /// The node has accepted a bootstrap entry from another node.
        FoundingAccepted "founding_accepted" Info [detail: safe]
            => "accepted the bootstrap entry of {detail}";
        /// Another node has stored this node's bootstrap entry.
        FoundingStored "founding_stored" Info [detail: safe]
            => "the bootstrap entry is stored {detail}";
        /// Two clusters were bootstrapped at once. The node abandons its own, which has committed
        /// nothing.
        FoundingGivenUpFor "founding_given_up_for" Info [detail: safe]
            => "giving up this node's bootstrap entry for that of {detail}";
        /// The cluster was bootstrapped without some of its voters.
        FoundersAbsent "founders_absent" Warn [detail: safe];
        /// The leader starts to add an empty node through
        /// [`AutoJoin`](../how-to/membership.md#nodes-that-join-by-themselves).
        AutoJoinBegun "auto_join_begun" Warn [address: safe, peer, replaces];
        /// This node started empty, and has entered a cluster through `AutoJoin`.
        AutoJoined "auto_joined" Warn [detail: safe];
        /// The membership has changed.
        Configuration "configuration" Info RAFT [index, members: safe]
            => "entry {index} sets the members: {members}";
        /// The replicated cluster settings have changed.
        SettingsChanged "settings_changed" Info [detail: safe];
        /// The cluster's [feature level](../how-to/upgrade.md#feature-levels) has changed.
        FeatureLevel "feature_level" Info [level] => "the cluster uses feature level {level}";
    }

    "### Copied data directories" {
        /// The node doesn't vote, because its directory is
        /// [an old copy](../how-to/recovery.md#old-disk-images).
        Regressed "regressed" Error [detail: safe];
        /// The node doesn't vote, because its directory may be an old copy.
        Suspended "suspended" Warn [detail: safe];
        /// The node has caught up after `regressed` or `suspended`, and votes again.
        VoteRestored "vote_restored" Info [detail: safe];
        /// A second process uses a member's node number.
        SecondClaimant "second_claimant" Warn [detail: safe];
        /// A node of another cluster with the same name uses a member's node number.
        OtherCluster "other_cluster" Warn [detail: safe];
        /// The node has [quarantined](../how-to/recovery.md#quarantined-data) a superseded data
        /// directory.
        DirectorySetAside "directory_set_aside" Warn [detail: safe];
        /// The node has quarantined log entries that the cluster lacks:
        /// [writes were lost](../how-to/recovery.md#lost-writes).
        EntriesSetAside "entries_set_aside" Error [detail: safe];
        /// The node has kept a copy of a log that is
        /// [too old to compare](../how-to/recovery.md#a-log-that-is-too-old-to-compare) with the
        /// leader's.
        LogUnverified "log_unverified" Warn [detail: safe];
    }

    "### Elections and replication" {
        /// The node's role or term has changed.
        Role "role" Info RAFT [reason: safe, text_votes]
            => "asking for pre-votes: {reason}" if role == "pre_candidate"
            => "asking for votes in term {term}: {reason}" if role == "candidate"
            => "elected leader in term {term} with {text_votes} votes" if role == "leader"
            => "elected leader in term {term}: {reason}" if role == "leader"
            => "became a follower in term {term}: {reason}" if role == "follower";
        /// The node has learned of a new leader.
        Leader "leader" Info RAFT [leader]
            => "leading term {term} as node {leader}" if role == "leader"
            => "following node {leader}, the leader of term {term}";
        /// The node no longer knows a leader.
        LeaderLost "leader_lost" Info RAFT [] => "no leader is known in term {term}";
        /// The leader has stopped responding.
        LeaderSilent "leader_silent" Info RAFT [connected, election_timeout_seconds, leader,
            reason: safe, seconds]
            => "lost leader {leader} after {seconds} of silence on an open connection: {reason}" if connected == "true"
            => "lost leader {leader} after {seconds} of silence: {reason}" if connected == "false";
        /// A member has stopped responding.
        PeerSilent "peer_silent" Info RAFT [connected, peer, repeated, seconds]
            => "node {peer} is connected, but hasn't responded for {seconds}" if connected == "true"
            => "node {peer} is disconnected, and hasn't responded for {seconds}" if connected == "false";
        /// A member responds, except when it is sent the entries that it lacks. Check the MTU.
        LargeMessagesLost "large_messages_lost" Warn RAFT [peer, repeated]
            => "small messages reach node {peer}, and large ones don't: check the MTU";
        /// The node has voted for a candidate.
        Voted "voted" Info RAFT [candidate] => "voted for node {candidate} in term {term}";
        /// The node has rejected a vote or pre-vote request.
        VoteRefused "vote_refused" Info RAFT [asked_term, candidate, pre_vote, reason: safe,
            repeated]
            => "denied node {candidate} a pre-vote for term {asked_term}: {reason}" if pre_vote == "true"
            => "denied node {candidate} a vote in term {asked_term}: {reason}" if pre_vote == "false";
        /// No leader can be elected, because members that were absent at bootstrap can't vote yet.
        VotesMissing "votes_missing" Warn [detail: safe];
        /// The node has no leader and can't reach a majority of the voters. Only the node's text
        /// log has this event.
        NoQuorum "no_quorum" Warn RAFT [needed, reachable]
            => "{reachable} voters reachable, need {needed}";
        /// The new leader has committed its first entry.
        LeaderReady "leader_ready" Info RAFT [heartbeat_seconds]
            => "committed the first entry of term {term}; ready for clients";
        /// The leader steps down because no majority responds. `silent` lists the unresponsive
        /// voters.
        QuorumLost "quorum_lost" Warn RAFT [seconds, silent: safe]
            => "stepping down: no majority for {seconds}, with no response from {silent}";
        /// A leadership transfer waits for its target to catch up, begins or ends. `what` is the
        /// stage.
        Transfer "transfer" Info RAFT [reason: safe, to, what: safe]
            => "transferring leadership to node {to}: {reason}"
                if what == TransferStatus::Started.as_str()
            => "transferred leadership to node {to}: {reason}"
                if what == TransferStatus::Done.as_str()
            => "failed to transfer leadership to node {to}; tried because {reason}"
                if what == TransferStatus::Failed.as_str()
            => "transferring leadership to node {to} instead: {reason}"
                if what == TransferStatus::Retargeted.as_str()
            => "the leadership transfer to node {to} {what}: {reason}";
        /// Entries from another leader have replaced uncommitted entries.
        LogEndReplaced "log_end_replaced" Warn RAFT [dropped, keep]
            => "discarded the uncommitted entries after {keep}, up to {dropped}, for those of the leader";
        /// The nodes' [states differ](health-reasons.md#data-integrity), and no state has a
        /// majority.
        StateDisputed "state_disputed" Error [index, own_hash: safe, repeated];
    }

    "### Snapshots" {
        /// The node has taken a snapshot.
        Snapshot "snapshot" Info STORAGE [bytes, index, took_seconds]
            => "took a snapshot at entry {index}: {bytes} bytes in {took_seconds}";
        /// The node has removed old log files.
        LogCompacted "log_compacted" Info STORAGE [first, log_bytes, segments]
            => "compacted the log to {log_bytes} bytes, from entry {first} on; segments removed: {segments}";
        /// The leader sends a snapshot to a lagging member. `has` counts the bytes transferred so
        /// far.
        SnapshotSending "snapshot_sending" Info STORAGE [bytes, has, index, to, what: safe]
            => "sending snapshot {index} to node {to}: the transfer {what} at {has} of {bytes} bytes";
        /// The node receives a snapshot. `has` counts the bytes transferred so far.
        SnapshotReceiving "snapshot_receiving" Info STORAGE [bytes, has, index, what: safe]
            => "receiving snapshot {index}: the transfer {what} at {has} of {bytes} bytes";
        /// The node has dropped its in-memory state to [free memory](limits.md#memory) for a
        /// received snapshot.
        SnapshotLoading "snapshot_loading" Info STORAGE [bytes, index]
            => "dropped the state to load snapshot {index} of {bytes} bytes";
        /// The node has installed a received snapshot.
        SnapshotInstalled "snapshot_installed" Info STORAGE [applied_before, bytes, index]
            => "installed a snapshot of {bytes} bytes, advancing from entry {applied_before} to {index}";
        /// The node lacks the disk space to take a snapshot, and will retry.
        NoRoomForSnapshot "no_room_for_snapshot" Warn STORAGE [index, reason: safe, repeated];
        /// The node lacks the disk space to receive a snapshot, and will retry.
        NoRoomToReceive "no_room_to_receive" Warn STORAGE [reason: safe, repeated];
        /// A received snapshot is corrupt. The node will retry.
        ReceivedSnapshotIsBad "received_snapshot_is_bad" Error STORAGE [index, reason];
        /// The node has discarded a snapshot that its `SerdeMachine`
        /// [can't restore](custom-state-machines.md#unrestorable-values), and keeps its log.
        SnapshotUnrestorable "snapshot_unrestorable" Error STORAGE [index, reason, repeated]
            => "discarded snapshot {index}, and kept the log: {reason}";
        /// A snapshot file is missing or corrupt, and isn't used.
        SnapshotLost "snapshot_lost" Error STORAGE [bytes, index]
            => "snapshot {index} of {bytes} bytes is missing or damaged";
        /// The leader has neither the entries nor an intact snapshot that a member needs.
        MemberTooFarBehind "member_too_far_behind" Warn RAFT [log_begins_behind, peer]
            => "node {peer} can't catch up: the log begins after entry {log_begins_behind}, and no snapshot is intact";
    }

    "### Disk and memory" {
        /// The starting node has found corruption, and
        /// [repairs its log](../how-to/troubleshooting.md#corrupt-data) from other nodes.
        LogDamaged "log_damaged" Error [detail: safe];
        /// The repair [can't continue yet](../how-to/troubleshooting.md#the-repair-doesnt-finish).
        RepairWaits "repair_waits" Info [detail: safe];
        /// The repair has finished.
        LogRepaired "log_repaired" Info [detail: safe];
        /// The running node has found a file missing or
        /// [corrupt](../how-to/troubleshooting.md#corruption-on-a-running-node), and doesn't use
        /// its data.
        BadRead "bad_read" Error STORAGE [detail: safe];
        /// The running node has replaced a missing or corrupt file.
        FileRepaired "file_repaired" Warn [detail: safe];
        /// All voters have [lost the end of their logs](../how-to/troubleshooting.md#lost-writes),
        /// and the cluster has gone on without it.
        WritesLost "writes_lost" Error [detail: safe];
        /// A custom on-disk state machine doesn't match its
        /// [bookmark](custom-state-machines.md#on-disk-state-machines).
        MachineInconsistent "machine_inconsistent" Warn [detail: safe];
        /// The encoding of a `SerdeMachine`
        /// [changes a value](custom-state-machines.md#changed-values) in its state or in a
        /// message.
        MachineLossyValue "machine_lossy_value" Warn [detail];
        /// The file system [is full](../how-to/troubleshooting.md#a-full-disk).
        DiskFull "disk_full" Error STORAGE [detail: safe];
        /// The file system has free space again.
        DiskHasRoom "disk_has_room" Info STORAGE [detail: safe];
        /// The data has [outgrown the volume](../how-to/troubleshooting.md#a-full-disk).
        VolumeFull "volume_full" Error [detail: safe];
        /// The data fits the volume again.
        VolumeHasRoom "volume_has_room" Info [detail: safe];
        /// The node has [reached `MaxMemory`](../how-to/troubleshooting.md#full-memory).
        MemoryFull "memory_full" Error [detail: safe];
        /// The node is below `MaxMemory` again.
        MemoryHasRoom "memory_has_room" Info [detail: safe];
        /// The node can't preallocate its next log file.
        NoSpare "no_spare" Warn STORAGE [reason: safe, repeated];
        /// The node can't [record events](#recorded-events).
        EventsNotStored "events_not_stored" Warn DAEMON [detail: safe, reason: safe];
    }

    "### Stalls and clocks" {
        /// A disk sync took over 100 ms. `took_seconds` is the longest sync since the previous log
        /// line.
        SlowSync "slow_sync" Warn STORAGE [last_seconds, repeated, took_seconds]
            => "syncing the log took {last_seconds}, and recently up to {took_seconds}";
        /// A disk operation hangs. After 20 s, the node exits with code 76.
        DiskWaits "disk_waits" Warn STORAGE [repeated, since_seconds]
            => "a disk operation has been pending for {since_seconds}";
        /// A commit took at least 250 ms.
        SlowCommit "slow_commit" Debug RAFT [repeated, seconds] recorded
            => "a commit took {seconds}";
        /// The leader has been [overloaded](limits.md#overload) for `seconds`, and has rejected
        /// `rejected` writes meanwhile. `resource` is `network`, `disk` or `state_machine`. Repeated
        /// every 10 s.
        Overloaded "overloaded" Warn [reason: safe, rejected, resource: safe, seconds]
            => "overloaded for {seconds}, with {rejected} writes rejected: {reason}";
        /// The overload has ended, or the node is no longer the leader.
        OverloadEnded "overload_ended" Info [rejected, resource: safe, seconds] recorded
            => "the overload has ended after {seconds}, with {rejected} writes rejected";
        /// A batch of scripts or commands took at least 250 ms. `script` is the slow script's
        /// SHA-1.
        SlowExecution "slow_execution" Warn [repeated, script, script_seconds, seconds];
        /// A custom state machine was [busy](custom-state-machines.md#threads) in `method` for at
        /// least 250 ms.
        SlowMachine "slow_machine" Warn [machine: safe, method: safe, repeated, seconds];
        /// The event loop stalled. Every stall of 3/4 of an election timeout is detected.
        /// `ran_seconds` is CPU time, and `waited_seconds` is time spent waiting for a CPU. If they
        /// don't explain the stall, the process was suspended or swapping.
        WasAway "was_away" Warn [ran_seconds, repeated, seconds, waited_seconds]
            => "stalled for {seconds}, with {ran_seconds} on a CPU and {waited_seconds} waiting for one"
            => "stalled for {seconds}";
        /// The host's wall clock jumped. Elections don't depend on that clock.
        ClockSet "clock_set" Warn [by_seconds, repeated]
            => "the host's clock jumped by {by_seconds}";
    }

    "### Connections" {
        /// A connection to a peer was established.
        Connected "connected" Debug WIRE [address: safe, direction: safe, peer] recorded;
        /// A connection failed, was closed or was
        /// [rejected](../how-to/troubleshooting.md#rejected-connections).
        ConnectionDropped "connection_dropped" Warn WIRE [address: safe, peer, reason: safe,
            repeated] recorded
            => "connection with {address} dropped: {reason}" if peer == "0"
            => "connection with node {peer} at {address} dropped: {reason}";
        /// For `seconds`, `percent` of the packets to a peer
        /// [have been lost](../how-to/monitoring.md#bad-links).
        PacketLoss "packet_loss" Warn WIRE [peer, percent, seconds]
            => "{percent} % of the packets to node {peer} were lost in the last {seconds}";
        /// The node no longer measures packet loss to a peer.
        PacketLossEnded "packet_loss_ended" Info WIRE [peer]
            => "no more packet loss to node {peer} is measured";
        /// A client has disconnected.
        ClientGone "client_gone" Debug WIRE [address, reason];
        /// The node has ignored a peer's message.
        MessageDropped "message_dropped" Debug RAFT [peer, reason: safe, repeated] recorded;
        /// The file descriptor limit (`LimitNOFILE`) is too low for `MaxConnections`.
        FewDescriptors "few_descriptors" Warn [detail: safe];
        /// `ulimit -v` or `ulimit -d` is too low for [`MaxMemory`](limits.md#memory).
        MaxMemoryLowered "max_memory_lowered" Warn [detail: safe];
        /// The node has rejected a client because of its connection limit.
        ClientsFull "clients_full" Warn WIRE [repeated];
        /// The operating system has no file descriptor or memory for another connection.
        AcceptFailed "accept_failed" Warn WIRE [reason: safe, repeated];
    }

    "### Configuration, security and scripts" {
        /// The node has reloaded its configuration.
        Reloaded "reloaded" Info [detail: safe];
        /// The node has rejected a changed configuration.
        NotReloaded "not_reloaded" Error [detail] => "rejected the new configuration: {detail}";
        /// The log levels have changed.
        LogLevels "log_levels" Info [detail: safe] => "the log levels are now {detail}";
        /// The TLS mode has changed.
        TlsMode "tls_mode" Info [detail: safe] => "the TLS mode is now {detail}";
        /// The node has loaded new certificates.
        CertificatesLoaded "certificates_loaded" Info [detail: safe];
        /// The node has rejected new certificates.
        CertificatesNotLoaded "certificates_not_loaded" Error [detail: safe]
            => "the certificates weren't loaded: {detail}";
        /// The node's certificate or its CA
        /// [expires soon](../how-to/security.md#replace-certificates).
        CertificateEnds "certificate_ends" Warn [detail: safe];
        /// A client's certificate or its CA expires soon.
        ClientCertificateEnds "client_certificate_ends" Warn [detail];
        /// The node runs with `--ignore-permissions`.
        PermissionsIgnored "permissions_ignored" Warn [detail: safe];
        /// The Lua process failed or timed out. Its script had no effect.
        InterpreterEnded "interpreter_ended" Warn LUA [cause: safe];
        /// A script called `redis.log`.
        ScriptLog "script_log" Debug LUA [level, text];
    }

    "## Audit events" {
        /// A request was rejected for lack of a permission.
        RequestDenied "request_denied" Warn [user, address, via, reason, count];
        /// A token, password or certificate was rejected.
        LoginFailed "login_failed" Warn [user, address, via, reason, count];
        /// The leader wrote a change of users or roles for a client.
        PermissionsChanged "permissions_changed" Info [user, address, via, change, index];
        /// The leader wrote a membership change for a client.
        MembersChanged "members_changed" Info [user, address, via, change: safe, index];
        /// A client downloaded a snapshot.
        SnapshotRead "snapshot_read" Info [user, address, via, index];
        /// A client downloaded log entries.
        LogRead "log_read" Info [user, address, via];
        /// A client read the values of all keys.
        AllKeysRead "all_keys_read" Info [user, address, via, repeated];
        /// A client watched all keys.
        AllKeysWatched "all_keys_watched" Info [user, address, via, repeated];
    }

    "## Trace events" {
        /// The node has queued a message for sending.
        Sent "sent" Trace WIRE [peer, address, kind];
        /// The node has received a message.
        Received "received" Trace WIRE [peer, address, kind];
    }
}
