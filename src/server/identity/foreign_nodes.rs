//! Detects a node that was meant for another cluster but reached this one through a stale host name
//! or address.

use raft_model::{ClusterId, Configuration, Hash128, Member, MemberInfo};
use raft_ops::config::DEFAULT_NAME;
use raft_wire::JoinRequest;

/// The name and addresses of the local cluster, as known to this member.
pub(crate) struct LocalClusterInfo<'a> {
    pub(crate) name: &'a str,
    /// The `ClusterId` of the member's raft.ini.
    pub(crate) configured_id: Option<ClusterId>,
    /// The hashes of all current and former node addresses.
    pub(crate) address_hashes: Vec<u64>,
}

/// Hashes an address as written, without resolving it, since a host name may temporarily resolve to
/// any host.
pub(crate) fn address_hash(address: &str) -> u64 {
    Hash128::new().bytes(address.to_ascii_lowercase().as_bytes()).finish() as u64
}

/// Returns whether `node`, or a member of `known_config`, appears in `other_config`. Two clusters
/// with the same `ClusterId` share no incarnation, so this distinguishes them when the bootstrap
/// entry is unavailable.
#[must_use]
pub fn shares_members(
    node: Member,
    known_config: &Configuration,
    other_config: &Configuration,
) -> bool {
    let mut members = known_config.members().iter().filter_map(MemberInfo::identity).chain([node]);
    members.any(|member| other_config.member(member).is_some() || other_config.was_removed(member))
}

impl LocalClusterInfo<'_> {
    /// Checks an empty node, given the hashes of the addresses in its raft.ini. If it appears to
    /// belong to another cluster, returns the reason and how to admit it anyway.
    pub(crate) fn rejection_reason(
        &self,
        join_request: Option<JoinRequest>,
        address_hashes: &[u64],
    ) -> Option<&'static str> {
        // A node that specifies a cluster id never joins a different cluster.
        let has_cluster_id =
            join_request.is_some_and(|join_request| join_request.cluster.is_some());
        if self.name != DEFAULT_NAME || has_cluster_id {
            return None;
        }
        if join_request.is_some() && self.configured_id.is_some() {
            return Some(
                "its raft.ini lacks this cluster's ClusterId. If it belongs here, add that",
            );
        }
        let shares_address = address_hashes.iter().any(|hash| self.address_hashes.contains(hash));
        (!address_hashes.is_empty() && !shares_address).then_some(
            "its raft.ini has none of this cluster's addresses. If it belongs here, write them as \
             `raft-ctl members ls` does",
        )
    }
}
