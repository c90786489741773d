//! Lets a call delete as much with keyspace notifications as without.
//!
//! Notifications repeat the name of their key, so they fill an entry sooner than the deletions do. When the entry
//! overflows, the call drops all its notifications, and ends with a mark that says what is [`Omitted`].

use std::mem;

use raft_state::kv::Effect;
use raft_state::kv::effect::MAX_EFFECT_BYTES;

use super::{Keyspace, TOO_MANY_BYTES, Target};
use crate::redis::Halt;
use crate::redis::notifications::{OMISSION_CHANNEL, Omitted, is_notification};

/// The notifications of the present call.
#[derive(Debug, Default)]
pub(in crate::redis) struct Omission {
    /// Whether notifications are on, and the call has the entry's first effects. A later call that overflows gets the
    /// next entry instead.
    is_allowed: bool,
    has_begun: bool,
    /// How many keys the call has deleted, and how many of those as `DEL` does.
    deletions: usize,
    plain_deletions: usize,
    /// How many messages it has besides those of the plain deletions.
    pub(super) other_messages: usize,
}

impl Omission {
    pub(in crate::redis) fn new(is_allowed: bool) -> Omission {
        Omission { is_allowed, ..Omission::default() }
    }

    /// Counts an effect, and returns whether it belongs into the entry.
    pub(super) fn admit(&mut self, key: &[u8], effect: Effect<'_>) -> bool {
        self.deletions += usize::from(matches!(effect, Effect::Delete));
        let is_notification = is_notification(key, effect);
        self.other_messages += usize::from(is_notification);
        !(self.has_begun && is_notification)
    }

    /// Notes that the messages since `other_messages` had this value belong to the last deletion.
    pub(super) const fn note_plain_deletion(&mut self, other_messages: usize) {
        self.plain_deletions += 1;
        self.other_messages = other_messages;
    }

    const fn omitted(&self) -> Omitted {
        let is_plain = self.other_messages == 0 && self.plain_deletions == self.deletions;
        if is_plain { Omitted::Deletions } else { Omitted::Any }
    }
}

impl Keyspace<'_> {
    /// Checks that the effects take at most so many bytes, if necessary without the call's notifications.
    pub(super) fn fit_effects(&mut self, max_bytes: usize) -> Result<(), Halt> {
        let Target::Write(_, log, _) = &mut self.target else { return Ok(()) };
        if log.len() > max_bytes && self.omission.is_allowed && !self.omission.has_begun {
            self.omission.has_begun = true;
            let all = mem::take(*log);
            for (key, effect) in all.since(0) {
                if !is_notification(key, effect) {
                    log.push(key, effect);
                }
            }
        }
        if log.len() <= max_bytes { Ok(()) } else { Err(TOO_MANY_BYTES) }
    }

    /// Ends the effects of a call with the mark, if it has omitted notifications.
    pub(in crate::redis) fn mark_omission(&mut self, size_before: u64) -> Result<(), Halt> {
        let Target::Write(store, log, _) = &mut self.target else { return Ok(()) };
        if !self.omission.has_begun {
            return Ok(());
        }
        let omitted = self.omission.omitted();
        // Only making room is worth disconnecting subscribers.
        if omitted == Omitted::Any && store.size() >= size_before {
            return Err(TOO_MANY_BYTES);
        }
        log.push(OMISSION_CHANNEL, Effect::Publish(omitted.message()));
        self.fit_effects(MAX_EFFECT_BYTES)
    }
}
