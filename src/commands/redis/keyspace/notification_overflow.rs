//! Drops the keyspace notifications of a call that overflows its log entry, so that enabling
//! notifications doesn't reduce the number of keys that a call can delete.
//!
//! Notifications repeat the key name, so they fill a log entry faster than the deletions do. On
//! overflow, the call drops all its notifications, and ends with a marker that describes what was
//! omitted (see [`OmittedEvents`]).

use std::mem;

use raft_state::kv::Effect;
use raft_state::kv::effect::MAX_EFFECT_BYTES;

use super::{ENTRY_TOO_LARGE, Keyspace, StoreAccess};
use crate::redis::AbortError;
use crate::redis::notifications::{OMISSION_CHANNEL, OmittedEvents, is_notification};

/// Tracks the notifications of the current call, and whether they are being omitted.
#[derive(Debug, Default)]
pub(in crate::redis) struct NotificationOverflow {
    /// Whether notifications are enabled and this call is the first to write to the log entry. A
    /// later call that overflows is deferred to the next entry instead.
    can_omit: bool,
    is_omitting: bool,
    /// The number of keys that the call has deleted.
    deletion_count: usize,
    /// How many of the deletions were *plain*: made as by `DEL`, with only a `del` event, which the
    /// leader can derive from the entry.
    plain_deletion_count: usize,
    /// The number of notifications that don't belong to a plain deletion.
    pub(super) other_notification_count: usize,
}

impl NotificationOverflow {
    pub(in crate::redis) fn new(can_omit: bool) -> NotificationOverflow {
        NotificationOverflow { can_omit, ..NotificationOverflow::default() }
    }

    /// Counts an effect, and returns whether to include it in the log entry.
    pub(super) fn admit_effect(&mut self, key: &[u8], effect: Effect<'_>) -> bool {
        self.deletion_count += usize::from(matches!(effect, Effect::Delete));
        let is_notification = is_notification(key, effect);
        self.other_notification_count += usize::from(is_notification);
        !(self.is_omitting && is_notification)
    }

    /// Records the last deletion as plain. `notifications_before` is the value that
    /// `other_notification_count` had before the deletion's notifications were published.
    pub(super) const fn record_plain_deletion(&mut self, notifications_before: usize) {
        self.plain_deletion_count += 1;
        self.other_notification_count = notifications_before;
    }

    const fn omitted_events(&self) -> OmittedEvents {
        let only_plain_deletions =
            self.other_notification_count == 0 && self.plain_deletion_count == self.deletion_count;
        if only_plain_deletions { OmittedEvents::Deletions } else { OmittedEvents::Any }
    }
}

impl Keyspace<'_> {
    /// Checks that the effects fit in `max_bytes`, dropping the call's notifications if necessary.
    pub(super) fn ensure_effects_fit(&mut self, max_bytes: usize) -> Result<(), AbortError> {
        let StoreAccess::Write(_, log, _) = &mut self.access else { return Ok(()) };
        if log.len() > max_bytes
            && self.notification_overflow.can_omit
            && !self.notification_overflow.is_omitting
        {
            self.notification_overflow.is_omitting = true;
            let all_effects = mem::take(*log);
            for (key, effect) in all_effects.effects_since(0) {
                if !is_notification(key, effect) {
                    log.push(key, effect);
                }
            }
        }
        if log.len() <= max_bytes { Ok(()) } else { Err(ENTRY_TOO_LARGE) }
    }

    /// Appends the marker to the call's effects if the call has omitted notifications.
    /// `size_before` is the store's memory usage before the call.
    pub(in crate::redis) fn append_omission_marker(
        &mut self,
        size_before: u64,
    ) -> Result<(), AbortError> {
        let StoreAccess::Write(store, log, _) = &mut self.access else { return Ok(()) };
        if !self.notification_overflow.is_omitting {
            return Ok(());
        }
        let omitted = self.notification_overflow.omitted_events();
        // Subscribers that miss unknown events are disconnected. That is justified only if the call
        // frees space.
        if omitted == OmittedEvents::Any && store.memory_usage() >= size_before {
            return Err(ENTRY_TOO_LARGE);
        }
        log.push(OMISSION_CHANNEL, Effect::Publish(omitted.message()));
        self.ensure_effects_fit(MAX_EFFECT_BYTES)
    }
}
