//! What a link gets of one applied entry: published messages, keyspace notifications, and the keys that
//! have changed.
//!
//! All of that follows from the entry and its record of changes, which are the same on every node. So the next
//! leader sends exactly what a gate has missed.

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

/// A reply takes the messages of a further entry only while it stays below this size.
const TARGET_REPLY_BYTES: usize = 64 << 10;

/// Sending this many bytes counts as a step, and so does walking over this many entries.
const BYTES_PER_STEP: usize = 256;
const ENTRIES_PER_STEP: usize = 8;

/// The notices of an entry are one reply, so they may be as long as an entry.
const MAX_NOTICE_BYTES: usize = MAX_COMMAND_BYTES;

/// If the changed keys of an entry take more, the gate's clients flush their caches instead.
const MAX_CHANGED_KEY_BYTES: usize = 1 << 20;

/// The content of one reply on a link.
pub(super) struct EncodedNotices {
    pub(super) notices: Vec<u8>,
    /// The last entry that the reply covers.
    pub(super) through: Index,
    /// The cost of encoding and sending it.
    pub(super) steps: usize,
}

/// Encodes the notices of the entries after `delivered_through`, as far as one reply and one turn allow. An entry
/// is never split, so an index says exactly what a gate has got.
pub(super) fn encode_batch(
    link: &GateLink,
    batch: &AppliedBatch,
    delivered_through: Index,
    setting_after_batch: NotificationFlags,
) -> EncodedNotices {
    let mut writer = NoticeWriter::new(link, batch.notifications, setting_after_batch);
    let mut notices = Vec::new();
    let mut through = delivered_through;
    for (entry, changes) in batch.entries_from(batch.first_index()) {
        if entry.id().index <= delivered_through {
            writer.track_setting(changes);
            continue;
        }
        writer.encode_entry(entry, changes);
        if !notices.is_empty() && notices.len() + writer.encoded.len() > TARGET_REPLY_BYTES {
            break;
        }
        notices.append(&mut writer.encoded);
        through = entry.id().index;
        if writer.steps > STEPS_PER_ITERATION {
            break;
        }
    }
    let steps = 1 + writer.steps + batch.len() / ENTRIES_PER_STEP + notices.len() / BYTES_PER_STEP;
    EncodedNotices { notices, through, steps }
}

/// The changed keys of an entry can't be listed, so caches must be flushed.
struct FlushRequiredError;

/// The messages of an entry are unknown or too long, so subscribers miss them.
struct MessageGapError;

/// Encodes the notices of consecutive entries for one link.
struct NoticeWriter<'a> {
    link: &'a GateLink,
    /// The setting that holds for the next entry.
    notifications: NotificationFlags,
    tracks_setting: bool,
    /// The notices of the entry that was written last.
    encoded: Vec<u8>,
    /// The work so far.
    steps: usize,
}

impl NoticeWriter<'_> {
    /// The settings are those before and after a batch of entries.
    fn new(
        link: &GateLink,
        before: NotificationFlags,
        after: NotificationFlags,
    ) -> NoticeWriter<'_> {
        let wants_events = link.topics.may_match_prefix(CHANNEL_PREFIX);
        NoticeWriter {
            link,
            notifications: if wants_events { before } else { NotificationFlags::OFF },
            tracks_setting: wants_events && before != after,
            encoded: Vec::new(),
            steps: 0,
        }
    }

    /// Notes if an entry has changed the setting. Entries that the link has got already need only this.
    fn track_setting<'c>(&mut self, changes: impl Iterator<Item = Change<'c>>) {
        if !self.tracks_setting {
            return;
        }
        for change in changes {
            self.steps += 1;
            if change.key == SETTING_KEY && change.kind != ChangeKind::ExpiryChanged {
                let value = change.new_version.map(|write| write.value.bytes());
                self.notifications = NotificationFlags::from_value(value.unwrap_or_default());
            }
        }
    }

    /// Replaces [`NoticeWriter::encoded`] with the notices of the next entry.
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
        self.track_setting(changes);
    }

    fn put_messages<'c>(
        &mut self,
        redis_command: Option<ExecutedCommand<'_>>,
        changes: impl Iterator<Item = Change<'c>> + Clone,
    ) -> Result<(), MessageGapError> {
        let Some(executed) = redis_command else { return self.put_keyspace_events(changes) };
        // The commands have published their own events. Only the expiries around them are missing.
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

    /// For how many of its first effects an entry has [omitted](OmittedEvents) the events of deletions.
    fn count_effects_without_events(
        &mut self,
        executed: ExecutedCommand<'_>,
    ) -> Result<usize, MessageGapError> {
        if self.notifications.is_off() {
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

    /// Adds the keyspace notifications of changes that no executed Redis command has made.
    fn put_keyspace_events<'c>(
        &mut self,
        changes: impl Iterator<Item = Change<'c>>,
    ) -> Result<(), MessageGapError> {
        if self.notifications.is_off() {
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
        for (channel, message) in self.notifications.messages(class, event, key) {
            self.steps += 1;
            self.put_message(&channel, message)?;
        }
        Ok(())
    }

    fn put_message(&mut self, channel: &[u8], message: &[u8]) -> Result<(), MessageGapError> {
        if self.link.topics.matches_channel(channel, &mut self.steps) {
            LinkNotification::put_message(channel, message, &mut self.encoded);
        }
        if self.encoded.len() <= MAX_NOTICE_BYTES { Ok(()) } else { Err(MessageGapError) }
    }

    /// Adds the keys that the entry has changed.
    fn put_changed_keys<'c>(
        &mut self,
        entry: EntryRef<'_>,
        redis_command: Option<ExecutedCommand<'_>>,
        changes: impl Iterator<Item = Change<'c>>,
    ) -> Result<(), FlushRequiredError> {
        // A user who loses the right to a key isn't told of its changes any more.
        if entry.kind() == EntryKind::PERMISSIONS {
            return Err(FlushRequiredError);
        }
        let index = entry.id().index;
        let max_length = (self.encoded.len() + MAX_CHANGED_KEY_BYTES).min(MAX_NOTICE_BYTES);
        for change in changes {
            if change.kind.is_expiry() {
                self.put_changed_key(index, change.key, ChangeCause::Expiry, max_length)?;
            } else if redis_command.is_none() {
                self.put_changed_key(index, change.key, ChangeCause::Command, max_length)?;
            }
        }
        // The record omits a key that Redis commands have created and deleted again. But a command between
        // the two may have read it.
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

    /// Fails if the notices have become longer than `max_length`.
    fn put_changed_key(
        &mut self,
        index: Index,
        key: &[u8],
        cause: ChangeCause,
        max_length: usize,
    ) -> Result<(), FlushRequiredError> {
        self.steps += 1;
        // As in Redis, caches know only the names of keys, whatever their databases are.
        if let Some((_, name)) = Database::split_key(key)
            && self.link.topics.tracks_key(name, &mut self.steps)
            && self.link.can_read_key(key)
        {
            LinkNotification::put_key_changed(index, name, cause, &mut self.encoded);
        }
        if self.encoded.len() <= max_length { Ok(()) } else { Err(FlushRequiredError) }
    }
}

/// The events that Redis has for the command with the same result, in their order.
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
