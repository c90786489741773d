//! The metrics of nodes, gates and `raft-ctl metrics`. Monitoring depends on their names, so they
//! can't change after a release.
//!
//! ```text
//! /// The help text, and the description in docs/guide/reference/metrics.md.
//! CONSTANT "name" as histogram like OTHER => |node| value;
//! ```
//!
//! All after the name is optional. A name ends in its unit, or in `_total` for a counter. `like`
//! takes the help text and the type from another metric. A metric with a function of the node's
//! status is exported by both the node and `raft-ctl metrics`, without further code.

use raft_wire::StatusRole;

use super::quorum::tolerated_failures;
use super::{Metric, MetricValue};

/// Declares a constant for each metric, grouped by the reference page's headings.
macro_rules! metrics {
    ($($heading:literal {$(
        $(#[doc = $help:literal])*
        $constant:ident $name:literal $(as $kind:ident)? $(like $other:ident)? $(=> $value:expr)?;
    )*})*) => {
        impl Metric {
            /// All metrics, in the order of the table.
            pub const ALL: &[Metric] = &[$($(Metric::$constant,)*)*];

            $($(
                $(#[doc = $help])*
                pub const $constant: Metric = Metric {
                    $(kind: Some(stringify!($kind)),)?
                    $(kind: Metric::$other.kind, help: Metric::$other.help,)?
                    $(from_status: Some($value),)?
                    ..Metric::new($heading, $name, concat!($($help),*).trim_ascii_start())
                };
            )*)*
        }
    };
}

fn integer(value: impl Into<u64>) -> Option<MetricValue> {
    Some(MetricValue::Integer(value.into()))
}

metrics! {
    "## Node metrics" {
        /// Whether the node is the leader.
        IS_LEADER "raft_is_leader" => |node| integer(node.status.role == StatusRole::Leader);
        /// Whether the node votes.
        IS_VOTER "raft_is_voter" => |node| integer(node.status.voter);
        /// The number of voters that the node knows.
        VOTERS "raft_voters" => |node| integer(node.status.configuration.voter_count() as u64);
        /// How many more voters may fail before writes stop. Only on the leader.
        TOLERATED_FAILURES "raft_tolerated_failures"
            => |node| tolerated_failures(node.status, |_| true).and_then(integer);
        /// The term the node is in.
        TERM "raft_term" => |node| integer(node.status.term.0);
        /// The first entry of the log.
        FIRST_INDEX "raft_first_index" => |node| integer(node.status.first.0);
        /// The last entry of the log.
        LAST_INDEX "raft_last_index" => |node| integer(node.status.last.0);
        /// The last entry that is synced.
        DURABLE_INDEX "raft_durable_index" => |node| integer(node.status.durable.0);
        /// The last entry that the node knows to be committed.
        COMMIT_INDEX "raft_commit_index" => |node| integer(node.status.commit.0);
        /// The last entry that is applied to the state.
        APPLIED_INDEX "raft_applied_index" => |node| integer(node.status.applied.0);
        /// The last entry of the newest snapshot, 0 without one.
        SNAPSHOT_INDEX "raft_snapshot_index" => |node| integer(node.status.snapshot.0);
        /// Committed entries that the node is missing.
        BEHIND_ENTRIES "raft_behind_entries" => |node| integer(node.lag_entries);
        /// How far the state is behind the newest one.
        BEHIND_SECONDS "raft_behind_seconds" => |node| Some(MetricValue::Duration(node.lag_time));
        /// The round trip from the leader to the node.
        ROUND_TRIP_SECONDS "raft_round_trip_seconds"
            => |node| node.round_trip.map(MetricValue::Duration);
        /// Whether the disk responds and has space.
        DISK_OK "raft_disk_ok" => |node| integer(node.status.disk_ok);
        /// The 99th percentile of the log's sync latency.
        SYNC_P99_SECONDS "raft_sync_p99_seconds"
            => |node| node.status.sync_p99.map(MetricValue::Duration);
        /// The size of the log on the disk.
        LOG_BYTES "raft_log_bytes" => |node| integer(node.status.log_bytes);
        /// The number of files of the log.
        LOG_SEGMENTS "raft_log_segments" => |node| integer(node.status.segments);
        /// Writes of the log since the node was started.
        LOG_WRITES "raft_log_writes_total" => |node| integer(node.status.writes);
        /// The number of keys.
        KEYS "raft_keys" => |node| integer(node.status.keys);
        /// The size of all keys and values.
        STATE_BYTES "raft_state_bytes" => |node| integer(node.status.state_bytes);
        /// The number of connected clients.
        CLIENTS "raft_clients" => |node| integer(node.status.clients);
        /// How often a node was started with this directory.
        STARTS "raft_starts_total" => |node| integer(node.status.boot.0);
        /// How long the node has run.
        UPTIME_SECONDS "raft_uptime_seconds"
            => |node| Some(MetricValue::Duration(node.status.uptime));

        /// Whether the node responds.
        UP "raft_up";
        /// When the node's certificate, or one of its CAs, expires, in seconds since 1970.
        CERTIFICATE_EXPIRY "raft_certificate_end_timestamp_seconds";
        /// When the certificate of raft-ctl, or one of its CAs, expires, in seconds since 1970.
        CLIENT_CERTIFICATE_EXPIRY "raft_client_certificate_end_timestamp_seconds";
        /// How long ago the continuous backup had all committed entries, if there is one.
        ARCHIVE_AGE "raft_archive_age_seconds";
        /// The version of raft that the node runs.
        VERSION_INFO "raft_version_info";
        /// What `raft-ctl health` reports, and for which node.
        HEALTH_PROBLEM "raft_problem";

        // Only a node knows these.
        /// Leader changes that the node has seen since it started.
        LEADER_CHANGES "raft_leader_changes_total";
        /// Writes whose outcome isn't known yet.
        PENDING_WRITES "raft_pending_writes";
        /// The estimated memory that the node needs for its data.
        NEEDED_MEMORY "raft_memory_needed_bytes";
        /// How much memory the node may need before the leader rejects more data.
        MAX_MEMORY "raft_memory_limit_bytes";
        /// Writes that timed out, or whose leader was lost before they were committed.
        FAILED_WRITES "raft_failed_writes_total";
        /// Writes that were rejected without effect, because too many others were waiting.
        SHED_WRITES "raft_shed_writes_total";
        /// 1 while this node gets more requests than the resource can take.
        OVERLOADED "raft_overloaded";
        /// Requests that were rejected for lack of permission.
        DENIED_REQUESTS "raft_denied_requests_total";
        /// Tokens, passwords and certificates that were rejected.
        FAILED_LOGINS "raft_failed_logins_total";
        /// User, role and membership changes that the node has written for clients.
        ADMIN_CHANGES "raft_admin_changes_total";
        /// When the node bootstrapped or joined its cluster through AutoJoin, if it started with an
        /// empty directory.
        AUTO_JOIN_TIMESTAMP "raft_auto_join_timestamp_seconds";
        /// Directories quarantined in set-aside/: superseded data directories, entries that the
        /// cluster has lost, and logs that couldn't be compared with the cluster's.
        QUARANTINED_DIRECTORIES "raft_set_aside_folders";
        /// The node's MaxFeatureLevel, if that keeps the cluster below the level of its version.
        MAX_FEATURE_LEVEL "raft_max_feature_level";
        /// Messages to another node that weren't sent, because it wasn't connected.
        UNSENT_MESSAGES "raft_unsent_messages_total";
        /// The time to write and sync the log.
        SYNC_DURATION "raft_sync_duration_seconds" as histogram;
        /// The time from a client's write until a majority has stored it. Only on the leader.
        COMMIT_DURATION "raft_commit_duration_seconds" as histogram;
        /// The response time of client reads and writes, excluding rejected requests.
        REQUEST_DURATION "raft_request_duration_seconds" as histogram;
        /// The round-trip time of a heartbeat to another node. Only on the leader.
        ROUND_TRIP_TIME "raft_heartbeat_round_trip_seconds" as histogram;

        // These are named as in the official Prometheus client libraries.
        /// Resident memory size in bytes.
        RESIDENT_MEMORY "process_resident_memory_bytes";
        /// Total user and system CPU time spent in seconds.
        CPU_SECONDS "process_cpu_seconds_total";
        /// Number of open file descriptors.
        OPEN_FDS "process_open_fds";
        /// Maximum number of open file descriptors.
        MAX_FDS "process_max_fds";
    }

    "## Metrics under etcd's names" {
        /// Whether the node knows a leader.
        ETCD_HAS_LEADER "etcd_server_has_leader";
        /// Whether the node is the leader.
        ETCD_IS_LEADER "etcd_server_is_leader";
        ETCD_LEADER_CHANGES "etcd_server_leader_changes_seen_total" like LEADER_CHANGES;
        ETCD_FAILED_PROPOSALS "etcd_server_proposals_failed_total" like FAILED_WRITES;
        ETCD_PENDING_PROPOSALS "etcd_server_proposals_pending" like PENDING_WRITES;
        ETCD_SEND_FAILURES "etcd_network_peer_sent_failures_total" like UNSENT_MESSAGES;
        ETCD_FSYNC_DURATION "etcd_disk_wal_fsync_duration_seconds" like SYNC_DURATION;
        /// The round-trip time of a heartbeat to another node.
        ETCD_ROUND_TRIP_TIME "etcd_network_peer_round_trip_time_seconds" as histogram;
    }

    "## Gate metrics" {
        /// Whether a client can write through the gate.
        GATE_WRITABLE "raft_gate_writable";
        /// Requests that were denied for lack of a permission.
        GATE_DENIED_REQUESTS "raft_gate_denied_requests_total";
        /// Tokens, passwords and certificates that were rejected.
        GATE_FAILED_LOGINS "raft_gate_failed_logins_total";
        /// Open connections of etcd clients.
        GATE_ETCD_CONNECTIONS "raft_gate_etcd_connections";
        /// Watches of etcd clients.
        GATE_ETCD_WATCHES "raft_gate_etcd_watches";
        /// Connections of etcd clients that were accepted.
        GATE_ETCD_ACCEPTED_CONNECTIONS "raft_gate_etcd_connections_total";
        /// Connections of etcd clients that were rejected because there were too many.
        GATE_ETCD_REFUSED_CONNECTIONS "raft_gate_etcd_refused_connections_total";
        /// Requests of etcd clients.
        GATE_ETCD_REQUESTS "raft_gate_etcd_requests_total";
        /// Requests of etcd clients that failed with an error.
        GATE_ETCD_ERRORS "raft_gate_etcd_errors_total";
        /// When the certificate for the cluster, or one of its CAs, expires, in seconds since 1970.
        GATE_CLIENT_CERTIFICATE_EXPIRY "raft_gate_client_certificate_end_timestamp_seconds";
        /// When the certificate for clients, or a CA in its file, expires, in seconds since 1970.
        GATE_SERVER_CERTIFICATE_EXPIRY "raft_gate_server_certificate_end_timestamp_seconds";
        /// Certificates of the gate that expire soon or are invalid.
        GATE_ENDING_CERTIFICATES "raft_gate_ending_certificates";
        /// Open connections.
        GATE_CONNECTED_CLIENTS "raft_gate_connected_clients";
        /// Time since the gate started.
        GATE_UPTIME_SECONDS "raft_gate_uptime_seconds";
        /// Connections that were accepted.
        GATE_ACCEPTED_CONNECTIONS "raft_gate_connections_total";
        /// Connections rejected because of the connection limit.
        GATE_REFUSED_CONNECTIONS "raft_gate_refused_connections_total";
        /// Logins rejected because the token was wrong.
        GATE_REFUSED_LOGINS "raft_gate_refused_logins_total";
        /// Commands received from clients.
        GATE_COMMANDS "raft_gate_commands_total";
        /// Commands that returned an error.
        GATE_ERRORS "raft_gate_errors_total";
        /// Write batches sent to the cluster, one log entry each.
        GATE_CHANGES "raft_gate_changes_total";
        /// Read batches sent to the cluster.
        GATE_READS "raft_gate_reads_total";
        /// Bytes received from clients.
        GATE_INPUT_BYTES "raft_gate_input_bytes_total";
        /// Bytes sent to clients.
        GATE_OUTPUT_BYTES "raft_gate_output_bytes_total";
    }
}
