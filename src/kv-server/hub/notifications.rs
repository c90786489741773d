//! Derives the notifications that a gate receives for each applied entry: published messages,
//! keyspace events, and changed keys for client-side caching. They are sent over the gate's link
//! (see link.rs).
//!
//! The notifications depend only on the entry and its recorded changes, which are the same on every
//! node. A new leader therefore sends exactly the notifications that a gate has missed.
//!
//! The entry of a Redis command holds its effects, which include the messages that it published.

use raft_commands::redis::Database;
use raft_commands::redis::link::{ChangeCause, FLUSH_CHANNEL, LinkNotification};
use raft_commands::redis::notifications::{
    CHANNEL_PREFIX, EventClass, NotificationFlags, OmittedEvents, SETTING_KEY,
};
use raft_model::{EntryKind, EntryRef, Index};
use raft_state::kv::{Change, ChangeKind, Effect, ExecutedCommand, Expiry, MAX_COMMAND_BYTES};

use super::STEPS_PER_ITERATION;
use super::link::GateLink;
use crate::history::AppliedBatch;

/// The notifications of another entry are only added to a reply if it stays within this size.
const TARGET_REPLY_BYTES: usize = 64 << 10;

/// Sending this many bytes costs one step of the hub's work budget.
const BYTES_PER_STEP: usize = 256;
/// Iterating over this many entries costs one step.
const ENTRIES_PER_STEP: usize = 8;

/// The maximum size of one entry's notifications. They are sent in a single reply, so they may be
/// as large as an entry.
const MAX_NOTIFICATION_BYTES: usize = MAX_COMMAND_BYTES;

/// If the changed keys of an entry exceed this size, the gate's clients flush their caches instead.
const MAX_CHANGED_KEY_BYTES: usize = 1 << 20;

/// The content of one reply on a link.
pub(super) struct EncodedNotifications {
    pub(super) payload: Vec<u8>,
    /// The last entry that the reply covers.
    pub(super) through: Index,
    /// The cost of encoding and sending the reply.
    pub(super) steps: usize,
}

/// Encodes the notifications of the entries after `delivered_through`, up to the limits of one
/// reply and one event loop iteration. An entry is never split, so an index identifies exactly what
/// a gate has received.
pub(super) fn encode_batch(
    link: &GateLink,
    batch: &AppliedBatch,
    delivered_through: Index,
    flags_after_batch: NotificationFlags,
) -> EncodedNotifications {
    let mut encoder = NotificationEncoder::new(link, batch.keyspace_flags, flags_after_batch);
    let mut payload = Vec::new();
    let mut through = delivered_through;
    for (entry, changes) in batch.entries_from(batch.first_index()) {
        if entry.id().index <= delivered_through {
            encoder.update_keyspace_flags(changes);
            continue;
        }
        encoder.encode_entry(entry, changes);
        if !payload.is_empty() && payload.len() + encoder.encoded.len() > TARGET_REPLY_BYTES {
            break;
        }
        payload.append(&mut encoder.encoded);
        through = entry.id().index;
        if encoder.steps > STEPS_PER_ITERATION {
            break;
        }
    }
    let steps = 1 + encoder.steps + batch.len() / ENTRIES_PER_STEP + payload.len() / BYTES_PER_STEP;
    EncodedNotifications { payload, through, steps }
}

/// The changed keys of an entry can't be listed, so caches must be flushed.
struct FlushRequiredError;

/// The messages of an entry are unknown or too large, so subscribers miss them.
struct MessageGapError;

/// Encodes the notifications of consecutive entries for one link.
struct NotificationEncoder<'a> {
    link: &'a GateLink,
    /// The keyspace notification setting that applies to the next entry.
    keyspace_flags: NotificationFlags,
    /// Whether entries must be checked for changes to that setting.
    should_track_flags: bool,
    /// The notifications of the most recently encoded entry.
    encoded: Vec<u8>,
    /// The work so far.
    steps: usize,
}

impl NotificationEncoder<'_> {
    /// Takes the keyspace notification settings before and after the batch.
    fn new(
        link: &GateLink,
        flags_before: NotificationFlags,
        flags_after: NotificationFlags,
    ) -> NotificationEncoder<'_> {
        let wants_events = link.topics.may_match_prefix(CHANNEL_PREFIX);
        NotificationEncoder {
            link,
            keyspace_flags: if wants_events { flags_before } else { NotificationFlags::OFF },
            should_track_flags: wants_events && flags_before != flags_after,
            encoded: Vec::new(),
            steps: 0,
        }
    }

    /// Updates the notification setting if an entry changed it. This is all that an already
    /// delivered entry needs.
    fn update_keyspace_flags<'c>(&mut self, changes: impl Iterator<Item = Change<'c>>) {
        if !self.should_track_flags {
            return;
        }
        for change in changes {
            self.steps += 1;
            if change.key == SETTING_KEY && change.kind != ChangeKind::ExpiryChanged {
                let value = change.new_version.map(|write| write.value.bytes());
                self.keyspace_flags = NotificationFlags::from_value(value.unwrap_or_default());
            }
        }
    }

    /// Replaces `self.encoded` with the notifications of the next entry.
    fn encode_entry<'c>(
        &mut self,
        entry: EntryRef<'_>,
        changes: impl Iterator<Item = Change<'c>> + Clone,
    ) {
        self.encoded.clear();
        let redis_command =
            ExecutedCommand::from_entry(entry).filter(|executed| !executed.has_etcd_effects());
        if self.put_messages(redis_command, changes.clone()).is_err() {
            self.encoded.clear();
            LinkNotification::Gap.encode(&mut self.encoded);
        } else if self.link.topics.has_key_tracking() {
            let start = self.encoded.len();
            if self.put_changed_keys(entry, redis_command, changes.clone()).is_err() {
                self.encoded.truncate(start);
                LinkNotification::Flushed.encode(&mut self.encoded);
            }
        }
        self.update_keyspace_flags(changes);
    }

    /// Adds the entry's published messages and keyspace events.
    fn put_messages<'c>(
        &mut self,
        redis_command: Option<ExecutedCommand<'_>>,
        changes: impl Iterator<Item = Change<'c>> + Clone,
    ) -> Result<(), MessageGapError> {
        let Some(executed) = redis_command else { return self.put_keyspace_events(changes) };
        // Redis commands publish their own keyspace events. Only the expirations before and after
        // them are missing.
        self.put_keyspace_events(
            changes.clone().filter(|change| change.kind == ChangeKind::ExpiredBefore),
        )?;
        let omitted_count = self.count_effects_without_events(executed)?;
        for (position, (key, effect)) in executed.effects().enumerate() {
            self.steps += 1;
            match effect {
                Effect::Publish(message) => self.put_message(key, message)?,
                Effect::Delete if position < omitted_count => {
                    self.put_keyspace_event(EventClass::Generic, "del", key)?
                }
                _ => {}
            }
        }
        self.put_keyspace_events(changes.filter(|change| change.kind == ChangeKind::ExpiredAfter))
    }

    /// Returns the number of leading effects whose deletion events were [omitted](OmittedEvents)
    /// because they didn't fit into the entry. Fails if other events were omitted, since those
    /// can't be derived.
    fn count_effects_without_events(
        &mut self,
        executed: ExecutedCommand<'_>,
    ) -> Result<usize, MessageGapError> {
        if self.keyspace_flags.is_off() {
            return Ok(0);
        }
        for (position, (channel, effect)) in executed.effects().enumerate() {
            match OmittedEvents::from_marker(channel, effect) {
                Some(OmittedEvents::Deletions) => return Ok(position),
                Some(OmittedEvents::Any) => {
                    self.steps += position;
                    return Err(MessageGapError);
                }
                None => {}
            }
        }
        Ok(0)
    }

    /// Adds the keyspace notifications for changes that weren't made by a Redis command.
    fn put_keyspace_events<'c>(
        &mut self,
        changes: impl Iterator<Item = Change<'c>>,
    ) -> Result<(), MessageGapError> {
        if self.keyspace_flags.is_off() {
            return Ok(());
        }
        for change in changes {
            for (class, event) in keyspace_events(&change).into_iter().flatten() {
                self.put_keyspace_event(class, event, change.key)?;
            }
        }
        Ok(())
    }

    fn put_keyspace_event(
        &mut self,
        class: EventClass,
        event: &str,
        key: &[u8],
    ) -> Result<(), MessageGapError> {
        for (channel, message) in self.keyspace_flags.messages(class, event, key) {
            self.steps += 1;
            self.put_message(&channel, message)?;
        }
        Ok(())
    }

    fn put_message(&mut self, channel: &[u8], message: &[u8]) -> Result<(), MessageGapError> {
        if self.link.topics.matches_channel(channel, &mut self.steps) {
            LinkNotification::put_message(channel, message, &mut self.encoded);
        }
        if self.encoded.len() <= MAX_NOTIFICATION_BYTES { Ok(()) } else { Err(MessageGapError) }
    }

    /// Adds the keys that the entry has changed.
    fn put_changed_keys<'c>(
        &mut self,
        entry: EntryRef<'_>,
        redis_command: Option<ExecutedCommand<'_>>,
        changes: impl Iterator<Item = Change<'c>>,
    ) -> Result<(), FlushRequiredError> {
        // A user who loses access to a key is no longer notified of its changes, so cached copies
        // must be dropped.
        if entry.kind() == EntryKind::PERMISSIONS {
            return Err(FlushRequiredError);
        }
        let index = entry.id().index;
        let max_length = (self.encoded.len() + MAX_CHANGED_KEY_BYTES).min(MAX_NOTIFICATION_BYTES);
        for change in changes {
            if change.kind.is_expiry() {
                self.put_changed_key(index, change.key, ChangeCause::Expiry, max_length)?;
            } else if redis_command.is_none() {
                self.put_changed_key(index, change.key, ChangeCause::Command, max_length)?;
            }
        }
        // The recorded changes omit a key that Redis commands created and then deleted. A command
        // in between may have read that key, so use the effects instead.
        let mut previous_key: &[u8] = &[];
        for (key, effect) in redis_command.iter().flat_map(ExecutedCommand::effects) {
            match effect {
                Effect::Publish(_) if key == FLUSH_CHANNEL => return Err(FlushRequiredError),
                Effect::Publish(_) | Effect::Expire => {}
                _ if key == previous_key => {}
                _ => {
                    previous_key = key;
                    self.put_changed_key(index, key, ChangeCause::Command, max_length)?;
                }
            }
        }
        Ok(())
    }

    /// Adds `key` if the link tracks it and may read it. Fails if the encoded notifications then
    /// exceed `max_length`.
    fn put_changed_key(
        &mut self,
        index: Index,
        key: &[u8],
        cause: ChangeCause,
        max_length: usize,
    ) -> Result<(), FlushRequiredError> {
        self.steps += 1;
        // As in Redis, tracking uses only the key name, regardless of the database.
        if let Some((_, name)) = Database::split_key(key)
            && self.link.topics.tracks_key(name, &mut self.steps)
            && self.link.can_read_key(key)
        {
            LinkNotification::put_key_changed(index, name, cause, &mut self.encoded);
        }
        if self.encoded.len() <= max_length { Ok(()) } else { Err(FlushRequiredError) }
    }
}

/// Returns the keyspace events, in order, that Redis emits for the equivalent command.
fn keyspace_events(change: &Change<'_>) -> [Option<(EventClass, &'static str)>; 3] {
    let main_event = match change.kind {
        ChangeKind::Put | ChangeKind::Replaced if change.is_increment => {
            (EventClass::String, "incrby")
        }
        ChangeKind::Put | ChangeKind::Replaced => (EventClass::String, "set"),
        ChangeKind::ExpiryChanged => (EventClass::Generic, "expire"),
        ChangeKind::Deleted | ChangeKind::DeletedWithRange => (EventClass::Generic, "del"),
        ChangeKind::ExpiredBefore | ChangeKind::ExpiredAfter => (EventClass::Expired, "expired"),
    };
    let is_new = change.new_version.is_some_and(|write| write.version == 1);
    let sets_expiry = change.new_version.is_some_and(|write| matches!(write.expiry, Expiry::At(_)));
    [
        is_new.then_some((EventClass::NewKey, "new")),
        Some(main_event),
        sets_expiry.then_some((EventClass::Generic, "expire")),
    ]
}
