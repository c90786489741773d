//! The keys of `[Cluster]`.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use raft_model::MAX_ENTRY_BYTES;

use super::{GIB, HOUR, KIB, MIB, MINUTE, millis, with_defaults};
use crate::config::keys::Fallback::{Absent, Text as Given};
use crate::config::keys::{Key, Kind};
use crate::config::settings::{Cluster, StorageClass};
use crate::config::values;

/// The values of `[Cluster]`: those of the released type, which gets no new fields, and the others.
#[derive(Clone, Debug)]
pub(in crate::config) struct ClusterDraft {
    pub(in crate::config) cluster: Cluster,
    pub(in crate::config) auto_join: bool,
    pub(in crate::config) form_cluster: bool,
    pub(in crate::config) max_feature_level: Option<u32>,
    pub(in crate::config) max_archive_age: MaxArchiveAge,
}

/// When a node misses the continuous backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[doc(hidden)]
pub enum MaxArchiveAge {
    /// Only once an archiver has reported to this process.
    #[default]
    Unset,
    /// From its start on.
    Limit(Duration),
    /// Never.
    Off,
}

/// An archiver reports every 2 s.
const MIN_ARCHIVE_AGE: Duration = Duration::from_secs(10);

pub(in crate::config) const CLUSTER: &[Key<ClusterDraft>] = &[
    Key {
        name: "Debug",
        default: Given("False"),
        kind: Kind::Switch(|draft| &mut draft.cluster.debug),
        doc: "Log at level debug.",
    },
    Key {
        name: "Name",
        default: Given(crate::config::DEFAULT_NAME),
        kind: Kind::Text {
            allowed: "1..64 bytes of text",
            store: |draft, text| {
                values::parse_cluster_name(text).map(|name| draft.cluster.name = name)
            },
            show: |draft| Some(draft.cluster.name.clone()),
        },
        doc: "Nodes refuse peers with another name, which keeps clusters apart if addresses are \
              mixed up.",
    },
    Key {
        name: "ClusterId",
        default: Absent("random"),
        kind: Kind::Text {
            allowed: "32 hexadecimal digits, not all 0",
            store: |draft, text| {
                values::parse_cluster_id(text).map(|id| draft.cluster.cluster_id = Some(id))
            },
            show: |draft| draft.cluster.cluster_id.map(|id| id.to_string()),
        },
        doc: "Nodes, gates and `raft-ctl` refuse a cluster with another id. With this key, a \
              cluster forms only when all nodes are up.",
    },
    Key {
        name: "AutoJoin",
        default: Given("False"),
        kind: Kind::Switch(|draft| &mut draft.auto_join),
        doc: "A node with an empty directory [joins by \
              itself](membership.md#nodes-that-join-by-themselves), as a new member or as a \
              replacement.",
    },
    Key {
        name: "FormCluster",
        default: Given("True"),
        kind: Kind::Switch(|draft| &mut draft.form_cluster),
        doc: "Empty nodes may form a new cluster. Turn it off once yours exists, so that \
              [missing volumes](copies.md#missing-volumes) can't begin a second one. \
              `--restore` still works.",
    },
    Key {
        name: "MaxFeatureLevel",
        default: Absent("no limit"),
        kind: Kind::Text {
            allowed: "a whole number from 1",
            store: |draft, text| {
                let level: NonZeroU32 =
                    text.parse().map_err(|_| "must be a whole number from 1")?;
                draft.max_feature_level = Some(level.get());
                Ok(())
            },
            show: |draft| draft.max_feature_level.map(|level| level.to_string()),
        },
        doc: "Keeps the feature level from rising further, so that you can \
              [downgrade](compatibility.md#go-back). The lowest value among the members applies.",
    },
    Key {
        name: "MaxArchiveAge",
        default: Absent("1m, once an archiver has reported since the node's start"),
        kind: Kind::Text {
            allowed: "off, or a duration from 10s",
            store: |draft, text| {
                draft.max_archive_age = match values::parse_duration(text) {
                    _ if text.eq_ignore_ascii_case("off") => MaxArchiveAge::Off,
                    Some(age) if age >= MIN_ARCHIVE_AGE => MaxArchiveAge::Limit(age),
                    _ => return Err("must be off, or a duration from 10s".into()),
                };
                Ok(())
            },
            show: |draft| match draft.max_archive_age {
                MaxArchiveAge::Unset => None,
                MaxArchiveAge::Limit(age) => Some(values::show_duration(age)),
                MaxArchiveAge::Off => Some("off".to_owned()),
            },
        },
        doc: "The node reports `archive_old` when the [continuous backup](continuous-backup.md) is \
              this far behind. Set it if you have one.",
    },
    Key {
        name: "ElectionTimeout",
        default: Given("500ms"),
        kind: Kind::Duration(|draft| &mut draft.cluster.election_timeout, millis(10)..=HOUR),
        doc: "A follower starts an election when the leader is silent for this long, or at once if \
              the leader's process ends. It must be at least 3 times HeartbeatInterval, better 10 \
              times. Set it well above the round-trip time and the longest disk sync.",
    },
    Key {
        name: "HeartbeatInterval",
        default: Given("50ms"),
        kind: Kind::Duration(|draft| &mut draft.cluster.heartbeat_interval, millis(1)..=MINUTE),
        doc: "The longest time between the leader's heartbeats.",
    },
    Key {
        name: "PreVote",
        default: Given("True"),
        kind: Kind::Switch(|draft| &mut draft.cluster.pre_vote),
        doc: "A node starts an election only if it could win, so a returning node disrupts \
              nothing. Without this, every fail-over takes 1 to 2 election timeouts.",
    },
    Key {
        name: "CheckQuorum",
        default: Given("True"),
        kind: Kind::Switch(|draft| &mut draft.cluster.check_quorum),
        doc: "A leader that hears from no majority for an election timeout steps down.",
    },
    Key {
        name: "LeaseReads",
        default: Given("False"),
        kind: Kind::Switch(|draft| &mut draft.cluster.lease_reads),
        doc: "The leader answers gates and `--consistency lease` reads without asking a majority. \
              Clock speeds may then differ by at most 10 %, and no clock may stop, as in a paused \
              virtual machine. A node doesn't vote for one election timeout after it starts or \
              hears from the leader, so replacing a crashed leader takes that long. Needs \
              CheckQuorum.",
    },
    Key {
        name: "ShutdownTimeout",
        default: Given("5s"),
        kind: Kind::Duration(|draft| &mut draft.cluster.shutdown_timeout, millis(100)..=HOUR),
        doc: "How long a stopping node may take to transfer leadership and answer open requests.",
    },
    Key {
        name: "StorageClass",
        default: Given("FileStorage"),
        kind: Kind::Choice {
            words: &["FileStorage", "InMemoryStorage"],
            store: |draft, word| {
                draft.cluster.storage_class = [StorageClass::File, StorageClass::Memory][word];
            },
            show: |draft| usize::from(draft.cluster.storage_class == StorageClass::Memory),
        },
        doc: "With `InMemoryStorage`, a restarted node has no data and joins as a new member.",
    },
    Key {
        name: "DataDirectory",
        default: Given("./datasets/raft"),
        kind: Kind::Directory(|draft| &mut draft.cluster.data_directory),
        doc: "Node N keeps its files in the subdirectory N.",
    },
    Key {
        name: "MaxInflightBytes",
        default: Given("16MiB"),
        kind: Kind::Size(|draft| &mut draft.cluster.max_inflight_bytes, 64 * KIB..=GIB),
        doc: "The limit of unacknowledged entries per follower. To fill a link, set at least its \
              bandwidth times its round-trip time.",
    },
    Key {
        name: "MaxBatchBytes",
        default: Given("4MiB"),
        kind: Kind::Size(|draft| &mut draft.cluster.max_batch_bytes, 64 * KIB..=256 * MIB),
        doc: "The limit of entries that are synced together. SegmentSize must be at least 9MiB \
              larger.",
    },
    Key {
        name: "MaxUnpersistedBytes",
        default: Given("64MiB"),
        kind: Kind::Size(
            |draft| &mut draft.cluster.max_unpersisted_bytes,
            MAX_ENTRY_BYTES as u64..=16 * GIB,
        ),
        doc: "If more than this waits for the disk, the leader answers `busy`. It must be at least \
              MaxBatchBytes.",
    },
    Key {
        name: "RecentBytes",
        default: Given("64MiB"),
        kind: Kind::Size(|draft| &mut draft.cluster.recent_bytes, MIB..=64 * GIB),
        doc: "The cache of recent entries, capped at an eighth of MaxMemory. A watch can't start \
              at older entries. The history for etcd clients may take as much again.",
    },
    Key {
        name: "NodeCount",
        default: Absent("unchecked"),
        kind: Kind::Text {
            allowed: "the number of nodes in [Nodes]",
            store: |draft, text| {
                let count =
                    values::parse_count(text).ok_or("must be the number of nodes in [Nodes]")?;
                draft.cluster.node_count = Some(count);
                Ok(())
            },
            show: |draft| draft.cluster.node_count.map(|count| count.to_string()),
        },
        doc: "Guards against a forgotten node.",
    },
];

impl Default for Cluster {
    fn default() -> Cluster {
        ClusterDraft::default().cluster
    }
}

impl Default for ClusterDraft {
    fn default() -> ClusterDraft {
        let cluster = Cluster {
            debug: false,
            name: String::new(),
            cluster_id: None,
            election_timeout: Duration::ZERO,
            heartbeat_interval: Duration::ZERO,
            pre_vote: false,
            check_quorum: false,
            lease_reads: false,
            shutdown_timeout: Duration::ZERO,
            storage_class: StorageClass::File,
            data_directory: PathBuf::new(),
            max_inflight_bytes: 0,
            max_batch_bytes: 0,
            max_unpersisted_bytes: 0,
            recent_bytes: 0,
            node_count: None,
        };
        with_defaults(
            ClusterDraft {
                cluster,
                auto_join: false,
                form_cluster: true,
                max_feature_level: None,
                max_archive_age: MaxArchiveAge::Unset,
            },
            CLUSTER,
        )
    }
}
