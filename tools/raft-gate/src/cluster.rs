//! What the gate knows of the cluster as a whole. All threads share one [`ClusterInfo`].
//!
//! - [`prober`] keeps that knowledge and the [`health`] up to date. It also warns of lost data ([`data_loss`]),
//!   and of clients that are admins without a login ([`anonymous_admin`]).
//! - [`compatibility`] advises clients of a cluster that is too old for this gate.
//! - [`announcer`] registers the gate with the leader, for Sentinel.
//! - [`sessions`] closes the gate's sessions when it shuts down.

mod announcer;
mod anonymous_admin;
mod compatibility;
mod data_loss;
mod health;
mod prober;
mod sessions;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use raft_model::{Configuration, MemberRole};
use raft_wire::{StatusReply, StatusRole};

pub(crate) use self::announcer::{ANNOUNCE_INTERVAL, RosterUpdate, spawn_announcer};
pub(crate) use self::compatibility::{ETCD_LEVEL, REDIS_LEVEL, UPGRADE_HINT, is_unsupported};
pub(crate) use self::health::{ClusterHealth, HealthError};
pub(crate) use self::prober::spawn_prober;
pub(crate) use self::sessions::close_sessions;

/// How long the leader of a new cluster may take to propose the first feature level.
const INITIAL_LEVEL_TIMEOUT: Duration = Duration::from_secs(5);

/// Stands for the cluster's id until a node has reported it.
const UNKNOWN_ID: u64 = 0;

/// The cluster's health, feature level, id and majority, as nodes have last reported them.
#[derive(Debug, Default)]
pub(crate) struct ClusterInfo {
    pub(crate) health: Arc<ClusterHealth>,
    /// The feature level that this gate's requests need.
    required_level: u32,
    /// The highest feature level that a node has reported.
    level: AtomicU32,
    /// Whether a leader has reported the level.
    is_level_known: AtomicBool,
    /// The first 63 bits of the cluster's id, or [`UNKNOWN_ID`].
    id: AtomicU64,
    /// How many voters are a majority; 0 until a leader has reported its members.
    quorum_size: AtomicUsize,
}

impl ClusterInfo {
    pub(crate) fn new(required_level: u32) -> ClusterInfo {
        ClusterInfo { required_level, ..ClusterInfo::default() }
    }

    /// A cluster whose feature level the gate needn't ask for.
    pub(crate) fn with_known_level(required_level: u32, level: u32) -> ClusterInfo {
        ClusterInfo {
            level: level.into(),
            is_level_known: true.into(),
            ..ClusterInfo::new(required_level)
        }
    }

    /// A number that identifies the cluster. It has 63 bits, and is 0 until a node has reported it.
    pub(crate) fn id(&self) -> u64 {
        self.id.load(Ordering::Relaxed)
    }

    /// Whether a node has reported this feature level, or a higher one.
    pub(crate) fn has_level(&self, level: u32) -> bool {
        self.level() >= level
    }

    fn level(&self) -> u32 {
        self.level.load(Ordering::Relaxed)
    }

    pub(crate) fn is_level_known(&self) -> bool {
        self.is_level_known.load(Ordering::Acquire)
    }

    /// Takes the id and the feature level from the status of a node that has just answered a read as the leader.
    pub(crate) fn update_level(&self, status: &StatusReply) {
        self.id.store(truncated_cluster_id(status), Ordering::Relaxed);
        // The level never falls, but a node reports a lower one until it has applied its log.
        self.level.fetch_max(status.feature_level, Ordering::Relaxed);
        if status.feature_level > 0 || is_stuck_at_level_zero(status) {
            self.is_level_known.store(true, Ordering::Release);
        }
    }

    /// How many nodes sync a write before it is acknowledged, if that is known.
    pub(crate) fn quorum_size(&self) -> Option<usize> {
        Some(self.quorum_size.load(Ordering::Relaxed)).filter(|size| *size > 0)
    }

    fn update_quorum_size(&self, configuration: &Configuration) {
        self.quorum_size.store(min_quorum_size(configuration), Ordering::Relaxed);
    }

    /// Takes the id from a node's status, unless it is known.
    pub(crate) fn set_id_if_unknown(&self, status: &StatusReply) {
        let id = truncated_cluster_id(status);
        let _ = self.id.compare_exchange(UNKNOWN_ID, id, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// While the members change, this is the smaller one of the old and the new majority.
fn min_quorum_size(configuration: &Configuration) -> usize {
    let count_voters = |is_voter: fn(MemberRole) -> bool| {
        configuration.members().iter().filter(|member| is_voter(member.standing)).count()
    };
    let voters = count_voters(MemberRole::votes_in_outgoing)
        .min(count_voters(MemberRole::votes_in_incoming));
    voters / 2 + 1
}

/// Whether a cluster at level 0 isn't just new. Before version 0.5, an absent member keeps it there.
fn is_stuck_at_level_zero(status: &StatusReply) -> bool {
    let has_timed_out =
        status.role == StatusRole::Leader && status.role_for >= INITIAL_LEVEL_TIMEOUT;
    has_timed_out && status.applied == status.last
}

/// The first 63 of the 128 bits of the cluster's id.
fn truncated_cluster_id(status: &StatusReply) -> u64 {
    status.cluster.map_or(UNKNOWN_ID, |cluster| (cluster.0 >> 65) as u64)
}
