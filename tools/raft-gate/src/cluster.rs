//! The gate's view of the cluster as a whole. All threads share one [`ClusterInfo`].
//!
//! - [`prober`] keeps this view and the [`health`] up to date. It also warns about data loss
//!   ([`data_loss`]), and checks the rights of the gate's [`own_user`].
//! - [`announcer`] registers the gate with the leader, for Redis Sentinel.
//! - [`served_index`] tracks the newest state that clients have seen.
//! - [`sessions`] closes the gate's sessions at shutdown.

mod announcer;
mod data_loss;
mod health;
mod own_user;
mod prober;
mod served_index;
mod sessions;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use raft_model::{Configuration, MemberRole};
use raft_wire::StatusReply;

pub(crate) use self::announcer::{
    ANNOUNCE_INTERVAL, AnnouncerHandle, RosterUpdate, spawn_announcer,
};
pub(crate) use self::health::{ClusterHealth, HealthError};
pub(crate) use self::prober::spawn_prober;
use self::served_index::ServedIndex;
pub(crate) use self::sessions::close_sessions;

/// Larger writes take other connections to the leader than smaller ones. The leader serves its
/// connections fairly, so small writes and renewals stay quick when large ones overload it.
pub(crate) const MAX_SMALL_WRITE_BYTES: usize = 1 << 10;

/// The placeholder for the cluster id until a node has reported it.
const UNKNOWN_ID: u64 = 0;

/// The cluster's health, id and quorum size, as last reported by the nodes.
#[derive(Debug, Default)]
pub(crate) struct ClusterInfo {
    pub(crate) health: Arc<ClusterHealth>,
    pub(crate) served_index: ServedIndex,
    /// The first 63 bits of the cluster's id, or [`UNKNOWN_ID`].
    id: AtomicU64,
    /// The number of voters in a majority, or 0 until a leader has reported the membership.
    quorum_size: AtomicUsize,
    /// Whether permissions were enabled at the last probe.
    has_permissions: AtomicBool,
    /// Whether they are enabled, and the gate's own user is an admin. Only the default login policy needs
    /// this, so it stays false with the others.
    is_gate_admin: AtomicBool,
}

impl ClusterInfo {
    /// The first 63 bits of the cluster id, or 0 until a node has reported it.
    pub(crate) fn id(&self) -> u64 {
        self.id.load(Ordering::Relaxed)
    }

    /// Updates the cluster id from the status of a node that has just served a read as the leader.
    fn update_id(&self, status: &StatusReply) {
        self.id.store(truncated_cluster_id(status), Ordering::Relaxed);
    }

    /// How many nodes sync a write before it is acknowledged, if that is known.
    pub(crate) fn quorum_size(&self) -> Option<usize> {
        Some(self.quorum_size.load(Ordering::Relaxed)).filter(|size| *size > 0)
    }

    /// Whether the nodes are known to check the token of each request. Otherwise only the gate can
    /// notice that a token was removed.
    pub(crate) fn checks_tokens(&self) -> bool {
        self.has_permissions.load(Ordering::Relaxed)
    }

    pub(crate) fn is_gate_admin(&self) -> bool {
        self.is_gate_admin.load(Ordering::Relaxed)
    }

    fn set_gate_admin(&self, is_admin: bool) {
        self.is_gate_admin.store(is_admin, Ordering::Relaxed);
    }

    fn set_permissions_enabled(&self, is_enabled: bool) {
        self.has_permissions.store(is_enabled, Ordering::Relaxed);
    }

    fn update_quorum_size(&self, configuration: &Configuration) {
        self.quorum_size.store(min_quorum_size(configuration), Ordering::Relaxed);
    }

    /// Sets the cluster id from a node's status, unless the id is already known.
    pub(crate) fn set_id_if_unknown(&self, status: &StatusReply) {
        let id = truncated_cluster_id(status);
        let _ = self.id.compare_exchange(UNKNOWN_ID, id, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// Returns the size of a majority. During a membership change, this is the smaller of the old and
/// the new majority.
fn min_quorum_size(configuration: &Configuration) -> usize {
    let count_voters = |is_voter: fn(MemberRole) -> bool| {
        configuration.members().iter().filter(|member| is_voter(member.standing)).count()
    };
    let voter_count = count_voters(MemberRole::votes_in_outgoing)
        .min(count_voters(MemberRole::votes_in_incoming));
    voter_count / 2 + 1
}

/// The first 63 of the 128 bits of the cluster's id, which also fit into an `i64`.
fn truncated_cluster_id(status: &StatusReply) -> u64 {
    status.cluster.map_or(UNKNOWN_ID, |cluster| (cluster.0 >> 65) as u64)
}
