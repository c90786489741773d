//! The key definitions of the `[Cluster]` section.

use std::time::Duration;

use raft_model::MAX_ENTRY_BYTES;

use raft_model::feature_level::{MIN_FEATURE_LEVEL, UPGRADE_ADVICE};

use super::{GIB, HOUR, IniSettings, KIB, MIB, MINUTE, millis};
use crate::config::keys::{KeyDefault, KeySpec, ValueKind};
use crate::config::settings::StorageClass;
use crate::config::values;

/// When a node reports that the continuous backup is out of date.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[doc(hidden)]
pub enum MaxArchiveAge {
    /// A default limit applies, but only once an archiver (the process that writes the continuous
    /// backup) has reported to the cluster.
    #[default]
    Unset,
    /// This limit applies from the moment the node starts.
    Limit(Duration),
    /// The check is disabled.
    Off,
}

/// The lower bound of `MaxArchiveAge`. An archiver reports every 2 s.
const MIN_ARCHIVE_AGE: Duration = Duration::from_secs(10);

pub(in crate::config) const CLUSTER_KEYS: &[KeySpec<IniSettings>] = &[
    KeySpec {
        name: "Debug",
        default: KeyDefault::Text("False"),
        kind: ValueKind::Bool(|ini| &mut ini.config.cluster.debug),
        doc: "Enables debug logging.",
    },
    KeySpec {
        name: "Name",
        default: KeyDefault::Text(crate::config::DEFAULT_NAME),
        kind: ValueKind::Text {
            allowed: "1..64 bytes of text",
            store: |ini, text| {
                values::parse_cluster_name(text).map(|name| ini.config.cluster.name = name)
            },
            format: |ini| Some(ini.config.cluster.name.clone()),
        },
        doc: "Nodes reject peers with another name, which keeps clusters apart if addresses are \
              mixed up. If this key is set, gates, `raft-ctl` and the Rust client reject them too.",
    },
    KeySpec {
        name: "ClusterId",
        default: KeyDefault::Absent("random"),
        kind: ValueKind::Text {
            allowed: "32 hexadecimal digits, not all 0",
            store: |ini, text| {
                values::parse_cluster_id(text).map(|id| ini.config.cluster.cluster_id = Some(id))
            },
            format: |ini| ini.config.cluster.cluster_id.map(|id| id.to_string()),
        },
        doc: "Nodes, gates and `raft-ctl` reject a cluster with another id. If this key is set, a \
              cluster bootstraps only when all nodes are up. Without TLS, the id lets a node in from \
              any host, so choose it at random and keep it private.",
    },
    KeySpec {
        name: "AutoJoin",
        default: KeyDefault::Text("False"),
        kind: ValueKind::Bool(|ini| &mut ini.auto_join),
        doc: "A node with an empty directory [joins by \
              itself](../how-to/membership.md#nodes-that-join-by-themselves), as a new member or as a \
              replacement.",
    },
    KeySpec {
        name: "FormCluster",
        default: KeyDefault::Text("True"),
        kind: ValueKind::Bool(|ini| &mut ini.form_cluster),
        doc: "Empty nodes bootstrap a new cluster by themselves, unless their hosts \
              [remember](../how-to/recovery.md#missing-volumes) an earlier one. With `False`, they \
              always wait for `raft-ctl bootstrap`. Use that where nothing outlives the volume, as \
              in a container. `--restore` works either way.",
    },
    KeySpec {
        name: "RequirePermissions",
        default: KeyDefault::Text("False"),
        kind: ValueKind::Bool(|ini| &mut ini.requires_permissions),
        doc: "Keeps [permissions](../how-to/permissions.md#set-up) on. While they are off, as in a \
              new cluster, the node serves no client, and the leader makes the user `admin` an \
              admin and turns them on. That user needs a certificate or a token.",
    },
    KeySpec {
        name: "MaxFeatureLevel",
        default: KeyDefault::Absent("no limit"),
        kind: ValueKind::Text {
            allowed: "a whole number from 13",
            store: |ini, text| {
                let level = text.parse().map_err(|_| "must be a whole number from 13")?;
                if level < MIN_FEATURE_LEVEL {
                    return Err(format!("must be at least {MIN_FEATURE_LEVEL}. {UPGRADE_ADVICE}"));
                }
                ini.max_feature_level = Some(level);
                Ok(())
            },
            format: |ini| ini.max_feature_level.map(|level| level.to_string()),
        },
        doc: "Caps the cluster's feature level, so that you can \
              [downgrade](../how-to/upgrade.md#downgrade) after an upgrade. The lowest value \
              among the members applies.",
    },
    KeySpec {
        name: "MaxArchiveAge",
        default: KeyDefault::Absent("1m, once the cluster has had an archiver"),
        kind: ValueKind::Text {
            allowed: "off, or a duration from 10s",
            store: |ini, text| {
                ini.max_archive_age =
                    match values::parse_duration(text) {
                        _ if text.eq_ignore_ascii_case("off") => MaxArchiveAge::Off,
                        Some(age) if age >= MIN_ARCHIVE_AGE => MaxArchiveAge::Limit(age),
                        _ => return Err(
                            "must be off, or a duration from 10s; a bare number is milliseconds"
                                .into(),
                        ),
                    };
                Ok(())
            },
            format: |ini| match ini.max_archive_age {
                MaxArchiveAge::Unset => None,
                MaxArchiveAge::Limit(age) => Some(values::format_duration(age)),
                MaxArchiveAge::Off => Some("off".to_owned()),
            },
        },
        doc: "The node reports the health reason `archive_old` when the [continuous \
              backup](../how-to/backup.md#continuous-backup) is this far behind. With a duration, it \
              expects an archiver even if none has ever reported. `off` makes the cluster forget its \
              archiver.",
    },
    KeySpec {
        name: "ElectionTimeout",
        default: KeyDefault::Text("500ms"),
        kind: ValueKind::Duration(
            |ini| &mut ini.config.cluster.election_timeout,
            millis(10)..=HOUR,
        ),
        doc: "A follower starts an election when the leader is silent for this long, or at once if \
              the leader's process exits. It must be at least 3 times HeartbeatInterval, better 10 \
              times. Set it well above the round-trip time and the longest disk sync.",
    },
    KeySpec {
        name: "HeartbeatInterval",
        default: KeyDefault::Text("50ms"),
        kind: ValueKind::Duration(
            |ini| &mut ini.config.cluster.heartbeat_interval,
            millis(1)..=MINUTE,
        ),
        doc: "The longest time between the leader's heartbeats.",
    },
    KeySpec {
        name: "PreVote",
        default: KeyDefault::Text("True"),
        kind: ValueKind::Bool(|ini| &mut ini.config.cluster.pre_vote),
        doc: "A node starts an election only if it could win, so a returning node doesn't disrupt \
              the leader. If this is off, every failover takes 1 to 2 election timeouts.",
    },
    KeySpec {
        name: "CheckQuorum",
        default: KeyDefault::Text("True"),
        kind: ValueKind::Bool(|ini| &mut ini.config.cluster.check_quorum),
        doc: "A leader that loses contact with the majority for an election timeout steps down.",
    },
    KeySpec {
        name: "LeaseReads",
        default: KeyDefault::Text("False"),
        kind: ValueKind::Bool(|ini| &mut ini.config.cluster.lease_reads),
        doc: "Lets the leader serve reads without contacting a majority, for Redis clients and \
              `--consistency lease`. This is safe only if the hosts' clock rates differ by at most \
              10 %, and no clock stops (as it may in a paused virtual machine). Failover after a \
              crash then takes an election timeout, because a node doesn't vote for that long \
              after it starts or hears from the leader. Requires CheckQuorum.",
    },
    KeySpec {
        name: "ShutdownTimeout",
        default: KeyDefault::Text("5s"),
        kind: ValueKind::Duration(
            |ini| &mut ini.config.cluster.shutdown_timeout,
            millis(100)..=HOUR,
        ),
        doc: "How long a stopping node may take to transfer leadership and finish pending requests.",
    },
    KeySpec {
        name: "StorageClass",
        default: KeyDefault::Text("FileStorage"),
        kind: ValueKind::Choice {
            choices: &["FileStorage", "InMemoryStorage"],
            store: |ini, index| {
                ini.config.cluster.storage_class =
                    [StorageClass::File, StorageClass::Memory][index];
            },
            selected_index: |ini| {
                usize::from(ini.config.cluster.storage_class == StorageClass::Memory)
            },
        },
        doc: "With `InMemoryStorage`, a restarted node has no data and joins as a new member.",
    },
    KeySpec {
        name: "DataDirectory",
        default: KeyDefault::Text("./datasets/raft"),
        kind: ValueKind::Directory(|ini| &mut ini.config.cluster.data_directory),
        doc: "Node N keeps its files in the subdirectory N.",
    },
    KeySpec {
        name: "MaxInflightBytes",
        default: KeyDefault::Text("16MiB"),
        kind: ValueKind::Size(|ini| &mut ini.config.cluster.max_inflight_bytes, 64 * KIB..=GIB),
        doc: "The maximum size of unacknowledged entries or snapshot chunks per follower. To \
              saturate a link, set at least bandwidth * round-trip time, on the nodes at both \
              ends.",
    },
    KeySpec {
        name: "MaxBatchBytes",
        default: KeyDefault::Text("4MiB"),
        kind: ValueKind::Size(|ini| &mut ini.config.cluster.max_batch_bytes, 64 * KIB..=256 * MIB),
        doc: "The maximum size of the entries that are synced together. SegmentSize must be at \
              least 9MiB larger.",
    },
    KeySpec {
        name: "MaxUnpersistedBytes",
        default: KeyDefault::Text("64MiB"),
        kind: ValueKind::Size(
            |ini| &mut ini.config.cluster.max_unpersisted_bytes,
            MAX_ENTRY_BYTES as u64..=16 * GIB,
        ),
        doc: "Further writes wait while this much is waiting to be written to disk. It must be at \
              least MaxBatchBytes.",
    },
    KeySpec {
        name: "RecentBytes",
        default: KeyDefault::Text("64MiB"),
        kind: ValueKind::Size(|ini| &mut ini.config.cluster.recent_bytes, MIB..=64 * GIB),
        doc: "The size of the in-memory cache of recent log entries, capped at MaxMemory / 8. A \
              watch can't start at an entry that has left the cache. The revision history for etcd \
              clients may use the same amount of memory again.",
    },
    KeySpec {
        name: "NodeCount",
        default: KeyDefault::Absent("unchecked"),
        kind: ValueKind::Text {
            allowed: "the number of nodes in [Nodes]",
            store: |ini, text| {
                let count =
                    values::parse_count(text).ok_or("must be the number of nodes in [Nodes]")?;
                ini.config.cluster.node_count = Some(count);
                Ok(())
            },
            format: |ini| ini.config.cluster.node_count.map(|count| count.to_string()),
        },
        doc: "The file is rejected if [Nodes] lists a different number of nodes.",
    },
];
