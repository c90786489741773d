//! The feature levels that the gate requires, and the error that clients get if the cluster is
//! below them.

use raft_client::{ClientError, RejectionReason};
use raft_wire::{RejectionCause, RejectionCode};

use super::ClusterInfo;

/// The lowest feature levels at which nodes understand everything that the gate sends for Redis clients,
/// and for etcd clients.
pub(crate) const REDIS_LEVEL: u32 = raft_state::kv::MAPS_LEVEL;
pub(crate) const ETCD_LEVEL: u32 = raft_commands::etcd::MIN_FEATURE_LEVEL;

pub(crate) const UPGRADE_HINT: &str = concat!(
    "the cluster must be upgraded: run raft ",
    env!("CARGO_PKG_VERSION"),
    " or later on every node, have all of them up, and remove MaxFeatureLevel if it is set; \
     `raft-ctl status` shows which of these is missing"
);

impl ClusterInfo {
    fn is_outdated(&self) -> bool {
        self.is_level_known() && !self.has_level(self.required_level)
    }

    /// Returns upgrade instructions if the cluster is too old.
    pub(crate) fn upgrade_hint(&self) -> Option<&'static str> {
        self.is_outdated().then_some(UPGRADE_HINT)
    }

    /// If an outdated cluster has rejected a request that it doesn't support, replaces the
    /// rejection text with the upgrade hint. Other errors are returned unchanged.
    pub(crate) fn add_upgrade_hint(&self, mut error: ClientError) -> ClientError {
        if let ClientError::Refused(rejection) = &mut error
            && let RejectionReason::Node { code, text } = &mut rejection.reason
            && [RejectionCode::BadRequest, RejectionCode::Unsupported, RejectionCode::NotYet]
                .contains(code)
            && !RejectionCause::from_rejection(*code, text)
                .is_some_and(RejectionCause::is_permission_denied)
            && let Some(hint) = self.upgrade_hint()
        {
            // Use a code that isn't retried, since a retry wouldn't help.
            *code = RejectionCode::Unsupported;
            *text = hint.to_owned();
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use raft_client::RejectedError;
    use raft_wire::PERMISSION_DENIED;

    use super::*;

    #[test]
    fn upgrade_hint_does_not_replace_permission_error() {
        let cluster = ClusterInfo::with_known_level(ETCD_LEVEL, 1);
        let error_message = |text: &str| {
            let reason =
                RejectionReason::Node { code: RejectionCode::Unsupported, text: text.to_owned() };
            let rejection = RejectedError { reason, tried: Vec::new() };
            cluster.add_upgrade_hint(ClientError::Refused(Box::new(rejection))).to_string()
        };
        let denial = format!("{PERMISSION_DENIED}user bot may not read \"cat/1\"");
        assert!(error_message(&denial).contains(&denial));
        assert!(error_message("the command needs feature level 5").contains(UPGRADE_HINT));
    }
}
