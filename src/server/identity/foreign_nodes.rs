//! Recognises a node that was meant for another cluster, and has reached this one by a stale name or address.

use raft_model::{ClusterId, Configuration, Hash128, Member, MemberInfo};
use raft_ops::config::DEFAULT_NAME;
use raft_wire::JoinRequest;

/// What the cluster is called and where its nodes are, as a member knows it.
pub(crate) struct LocalClusterInfo<'a> {
    pub(crate) name: &'a str,
    /// The `ClusterId` of the member's raft.ini.
    pub(crate) configured_id: Option<ClusterId>,
    /// The hashes of all addresses that its nodes have or had.
    pub(crate) address_hashes: Vec<u64>,
}

/// Addresses are compared as they are written, since a name may lead anywhere for a while.
pub(crate) fn address_hash(address: &str) -> u64 {
    Hash128::new().bytes(address.to_ascii_lowercase().as_bytes()).finish() as u64
}

/// Whether `node`, or a member that it knows, appears in `other_config`. Two clusters with one `ClusterId` share no
/// incarnation, so this tells them apart where a bootstrap entry isn't at hand.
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
    /// Why an empty node with these addresses in its raft.ini is a stranger, and what admits it if it isn't.
    pub(crate) fn rejection_reason(
        &self,
        join_request: Option<JoinRequest>,
        address_hashes: &[u64],
    ) -> Option<&'static str> {
        // A node that names an id joins no other cluster.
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
