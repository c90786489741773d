//! The feature levels that nodes support, and the ones at which they hold the cluster (`MaxFeatureLevel`).

use raft_model::Member;

use super::Server;
use super::phase::Phase;
use crate::driver::DriverInput;
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// Sets `MaxFeatureLevel`, and tells the other nodes, since any of them may lead.
    pub fn set_max_feature_level(&mut self, level: Option<u32>) {
        if level == self.max_feature_level {
            return;
        }
        self.max_feature_level = level;
        self.note_own_levels();
        self.repeat_hellos("MaxFeatureLevel has changed");
    }

    /// `MaxFeatureLevel`, if it keeps the cluster from something that this version can do.
    pub(super) fn held_level(&self) -> Option<u32> {
        let supported = self.handshake.me().feature_level;
        let present = self.driver().map_or(0, |driver| driver.state().feature_level());
        self.max_feature_level.filter(|level| present.max(*level) < supported)
    }

    /// Call this whenever the node enters another phase.
    pub(super) fn note_own_levels(&mut self) {
        let me = self.handshake.me();
        self.note_levels(me.member, me.feature_level, self.max_feature_level);
    }

    /// Passes a node's levels on to whatever chooses the cluster's: the bootstrap or the driver.
    pub(super) fn note_levels(&mut self, member: Member, supported: u32, held_at: Option<u32>) {
        if let Phase::Forming(node) = &mut self.phase {
            let allowed = held_at.unwrap_or(supported);
            node.forming.supports(member, supported.min(allowed));
        }
        self.tell_driver(DriverInput::MaxFeatureLevel { node: member.id, level: held_at });
    }
}
