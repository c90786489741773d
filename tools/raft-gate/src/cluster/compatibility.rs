//! The feature levels that the gate needs, and what its clients are told if the cluster lacks them.

use raft_client::{Failure, Reason};
use raft_wire::{RefusalCause, RefusalCode};

use super::Cluster;

/// The lowest feature levels at which nodes understand everything that the gate sends for Redis clients,
/// and for etcd clients.
pub(crate) const REDIS_LEVEL: u32 = raft_state::kv::MAPS_LEVEL;
pub(crate) const ETCD_LEVEL: u32 = raft_commands::etcd::LEVEL;

pub(crate) const MUST_BE_UPGRADED: &str = concat!(
    "the cluster must be upgraded: run raft ",
    env!("CARGO_PKG_VERSION"),
    " or later on every node, have all of them up, and remove MaxFeatureLevel if it is set; \
     `raft-ctl status` shows which of these is missing"
);

impl Cluster {
    fn is_outdated(&self) -> bool {
        self.knows_level() && !self.has_level(self.needed_level)
    }

    /// What to do if the cluster is too old.
    pub(crate) fn advice(&self) -> Option<&'static str> {
        self.is_outdated().then_some(MUST_BE_UPGRADED)
    }

    /// If an outdated cluster has refused a request that it doesn't know, replaces the refusal's text by
    /// the advice to upgrade. Other failures are returned as they are.
    pub(crate) fn explain(&self, mut failure: Failure) -> Failure {
        if let Failure::Refused(refused) = &mut failure
            && let Reason::Node { code, text } = &mut refused.reason
            && [RefusalCode::BadRequest, RefusalCode::Unsupported, RefusalCode::NotYet]
                .contains(code)
            && !RefusalCause::of(*code, text).is_some_and(RefusalCause::is_denial)
            && let Some(advice) = self.advice()
        {
            // Trying again doesn't help.
            *code = RefusalCode::Unsupported;
            *text = advice.to_owned();
        }
        failure
    }
}

pub(crate) fn is_unsupported(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    matches!(refused.reason, Reason::Node { code: RefusalCode::Unsupported, .. })
}

#[cfg(test)]
mod tests {
    use raft_client::Refused;
    use raft_wire::PERMISSION_DENIED;

    use super::*;

    #[test]
    fn an_old_cluster_is_not_the_reason_why_a_user_lacks_a_permission() {
        let cluster = Cluster::at_level(ETCD_LEVEL, 1);
        let explained = |text: &str| {
            let reason = Reason::Node { code: RefusalCode::Unsupported, text: text.to_owned() };
            let refused = Refused { reason, tried: Vec::new() };
            cluster.explain(Failure::Refused(Box::new(refused))).to_string()
        };
        let denied = format!("{PERMISSION_DENIED}user bot may not read \"cat/1\"");
        assert!(explained(&denied).contains(&denied));
        assert!(explained("the command needs feature level 5").contains(MUST_BE_UPGRADED));
    }
}
