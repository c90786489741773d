//! Handshake tests and their shared fixture.

mod safety;
mod validation;

use raft_model::feature_level::MIN_FEATURE_LEVEL;
use raft_state::machine::checkpoint::FEATURE_LEVEL;

use super::*;

/// Creates the handshaker of `member` with the given boot count.
fn new_handshaker(member: Member, boot: u64) -> Handshaker {
    Handshaker::new(LocalNode {
        member,
        boot: Boot(boot),
        start: StartNumber(1000 * u64::from(member.id.number()) + boot),
        cluster_name: "raft".to_owned(),
        nodes_hash: 5,
        restore_snapshot: None,
        address: format!("host{}:3111", member.id),
        is_in_memory: false,
        feature_levels: VersionRange { lowest: MIN_FEATURE_LEVEL, highest: FEATURE_LEVEL },
        join_only: false,
    })
}
