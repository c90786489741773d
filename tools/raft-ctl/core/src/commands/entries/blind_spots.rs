//! Notices that a filter asks for users or dates which the log doesn't have.

use super::decoded::Decoded;
use super::filter::{Date, Filter};

#[derive(Default)]
pub(in crate::commands) struct BlindSpots {
    has_seen_user: bool,
    has_seen_undated: bool,
}

impl BlindSpots {
    pub(in crate::commands) const fn observe(&mut self, decoded: &Decoded<'_>, date: Date) {
        self.has_seen_user |= decoded.user.is_some();
        self.has_seen_undated |= date.known().is_none();
    }

    /// Says why the filter may have missed entries.
    pub(in crate::commands) fn warn(&self, filter: &Filter) {
        if filter.has_times() && self.has_seen_undated {
            log::warn!(
                "some entries have no date, so their log time was compared, which may be much earlier"
            );
        }
        if filter.has_users() && !self.has_seen_user {
            log::warn!("no entry names a user: the log has users only while permissions are on");
        }
    }
}
