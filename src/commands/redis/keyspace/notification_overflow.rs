//! Lets a call delete as much with keyspace notifications as without.
//!
//! Notifications repeat the name of their key, so they fill an entry sooner than the deletions do. When the entry
//! overflows, the call drops all its notifications, and ends with a mark that says what is [`OmittedEvents`].

use std::mem;

use raft_state::kv::Effect;
use raft_state::kv::effect::MAX_EFFECT_BYTES;

use super::{Keyspace, StoreAccess, TOO_MANY_BYTES};
use crate::redis::AbortError;
use crate::redis::notifications::{OMISSION_CHANNEL, OmittedEvents, is_notification};

/// The notifications of the present call.
#[derive(Debug, Default)]
pub(in crate::redis) struct NotificationOverflow {
    /// Whether notifications are on, and the call has the entry's first effects. A later call that overflows gets the
    /// next entry instead.
    can_omit: bool,
    is_omitting: bool,
    /// How many keys the call has deleted, and how many of those as `DEL` does.
    deletions: usize,
    plain_deletions: usize,
    /// How many messages it has besides those of the plain deletions.
    pub(super) other_notifications: usize,
}

impl NotificationOverflow {
    pub(in crate::redis) fn new(can_omit: bool) -> NotificationOverflow {
        NotificationOverflow { can_omit, ..NotificationOverflow::default() }
    }

    /// Counts an effect, and returns whether it belongs into the entry.
    pub(super) fn admit_effect(&mut self, key: &[u8], effect: Effect<'_>) -> bool {
        self.deletions += usize::from(matches!(effect, Effect::Delete));
        let is_notification = is_notification(key, effect);
        self.other_notifications += usize::from(is_notification);
        !(self.is_omitting && is_notification)
    }

    /// Notes that the messages since `notifications_before` had this value belong to the last deletion.
    pub(super) const fn record_plain_deletion(&mut self, notifications_before: usize) {
        self.plain_deletions += 1;
        self.other_notifications = notifications_before;
    }

    const fn omitted_events(&self) -> OmittedEvents {
        let only_plain_deletions =
            self.other_notifications == 0 && self.plain_deletions == self.deletions;
        if only_plain_deletions { OmittedEvents::Deletions } else { OmittedEvents::Any }
    }
}

impl Keyspace<'_> {
    /// Checks that the effects take at most so many bytes, if necessary without the call's notifications.
    pub(super) fn ensure_effects_fit(&mut self, max_bytes: usize) -> Result<(), AbortError> {
        let StoreAccess::Write(_, log, _) = &mut self.access else { return Ok(()) };
        if log.len() > max_bytes && self.omission.can_omit && !self.omission.is_omitting {
            self.omission.is_omitting = true;
            let all_effects = mem::take(*log);
            for (key, effect) in all_effects.effects_since(0) {
                if !is_notification(key, effect) {
                    log.push(key, effect);
                }
            }
        }
        if log.len() <= max_bytes { Ok(()) } else { Err(TOO_MANY_BYTES) }
    }

    /// Ends the effects of a call with the mark, if it has omitted notifications.
    pub(in crate::redis) fn append_omission_marker(
        &mut self,
        size_before: u64,
    ) -> Result<(), AbortError> {
        let StoreAccess::Write(store, log, _) = &mut self.access else { return Ok(()) };
        if !self.omission.is_omitting {
            return Ok(());
        }
        let omitted = self.omission.omitted_events();
        // Only making room is worth disconnecting subscribers.
        if omitted == OmittedEvents::Any && store.memory_usage() >= size_before {
            return Err(TOO_MANY_BYTES);
        }
        log.push(OMISSION_CHANNEL, Effect::Publish(omitted.message()));
        self.ensure_effects_fit(MAX_EFFECT_BYTES)
    }
}
