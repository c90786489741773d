//! What the gate knows of the cluster as a whole. All threads share one [`Cluster`].
//!
//! - [`prober`] keeps that knowledge and the [`health`] up to date. It also warns of lost data ([`continuity`]),
//!   and of clients that are admins without a login ([`anonymous`]).
//! - [`compatibility`] advises clients of a cluster that is too old for this gate.
//! - [`announcer`] registers the gate with the leader, for Sentinel.
//! - [`sessions`] closes the gate's sessions when it shuts down.

mod announcer;
mod anonymous;
mod compatibility;
mod continuity;
mod health;
mod prober;
mod sessions;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use raft_model::{Configuration, MemberRole};
use raft_wire::{StatusReply, StatusRole};

pub(crate) use self::announcer::{ANNOUNCEMENT_PAUSE, Presence, announce};
pub(crate) use self::compatibility::{ETCD_LEVEL, MUST_BE_UPGRADED, REDIS_LEVEL, is_unsupported};
pub(crate) use self::health::{Health, Obstacle};
pub(crate) use self::prober::spawn_prober;
pub(crate) use self::sessions::close_sessions;

/// How long the leader of a new cluster may take to propose the first feature level.
const FIRST_LEVEL_TIME: Duration = Duration::from_secs(5);

/// Stands for the cluster's id until a node has reported it.
const UNKNOWN_ID: u64 = 0;

/// The cluster's health, feature level, id and majority, as nodes have last reported them.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) health: Arc<Health>,
    /// The feature level that this gate's requests need.
    needed_level: u32,
    /// The highest feature level that a node has reported.
    level: AtomicU32,
    /// Whether a leader has reported the level.
    knows_level: AtomicBool,
    /// The first 63 bits of the cluster's id, or [`UNKNOWN_ID`].
    id: AtomicU64,
    /// How many voters are a majority; 0 until a leader has reported its members.
    majority: AtomicUsize,
}

impl Cluster {
    pub(crate) fn new(needed_level: u32) -> Cluster {
        Cluster { needed_level, ..Cluster::default() }
    }

    /// A cluster whose feature level the gate needn't ask for.
    pub(crate) fn at_level(needed_level: u32, level: u32) -> Cluster {
        Cluster { level: level.into(), knows_level: true.into(), ..Cluster::new(needed_level) }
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

    pub(crate) fn knows_level(&self) -> bool {
        self.knows_level.load(Ordering::Acquire)
    }

    /// Takes the id and the feature level from the status of a node that has just answered a read as the leader.
    pub(crate) fn learn_level(&self, status: &StatusReply) {
        self.id.store(id_in(status), Ordering::Relaxed);
        // The level never falls, but a node reports a lower one until it has applied its log.
        self.level.fetch_max(status.feature_level, Ordering::Relaxed);
        if status.feature_level > 0 || stays_without_level(status) {
            self.knows_level.store(true, Ordering::Release);
        }
    }

    /// How many nodes sync a write before it is acknowledged, if that is known.
    pub(crate) fn majority(&self) -> Option<usize> {
        Some(self.majority.load(Ordering::Relaxed)).filter(|majority| *majority > 0)
    }

    fn learn_majority(&self, configuration: &Configuration) {
        self.majority.store(majority_of(configuration), Ordering::Relaxed);
    }

    /// Takes the id from a node's status, unless it is known.
    pub(crate) fn learn_id(&self, status: &StatusReply) {
        let id = id_in(status);
        let _ = self.id.compare_exchange(UNKNOWN_ID, id, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// While the members change, this is the smaller one of the old and the new majority.
fn majority_of(configuration: &Configuration) -> usize {
    let count = |votes: fn(MemberRole) -> bool| {
        configuration.members().iter().filter(|member| votes(member.standing)).count()
    };
    let voters = count(MemberRole::votes_in_outgoing).min(count(MemberRole::votes_in_incoming));
    voters / 2 + 1
}

/// Whether a cluster at level 0 isn't just new. Before version 0.5, an absent member keeps it there.
fn stays_without_level(status: &StatusReply) -> bool {
    let has_had_time = status.role == StatusRole::Leader && status.role_for >= FIRST_LEVEL_TIME;
    has_had_time && status.applied == status.last
}

/// The first 63 of the 128 bits of the cluster's id.
fn id_in(status: &StatusReply) -> u64 {
    status.cluster.map_or(UNKNOWN_ID, |cluster| (cluster.0 >> 65) as u64)
}
