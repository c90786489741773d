mod guards;
mod table;

use raft_state::machine::checkpoint::FEATURE_LEVEL;

use super::*;

/// The handshake of this node in this boot.
fn started(member: Member, boot: u64) -> Handshake {
    Handshake::new(LocalNode {
        member,
        boot: Boot(boot),
        start: StartNumber(1000 * u64::from(member.id.number()) + boot),
        cluster_name: "raft".to_owned(),
        nodes_hash: 5,
        restores: None,
        address: format!("host{}:3111", member.id),
        keeps_nothing: false,
        feature_level: FEATURE_LEVEL,
        joins: false,
    })
}
