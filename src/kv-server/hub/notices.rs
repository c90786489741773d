//! What a link gets of one applied entry: published messages, keyspace notifications, and the keys that
//! have changed.
//!
//! All of that follows from the entry and its record of changes, which are the same on every node. So the next
//! leader sends exactly what a gate has missed.

use raft_commands::redis::Database;
use raft_commands::redis::link::{Cause, FLUSH_CHANNEL, Notice};
use raft_commands::redis::notifications::{
    CHANNEL_PREFIX, Class, Notifications, Omitted, SETTING_KEY,
};
use raft_model::{EntryKind, EntryRef, Index};
use raft_state::kv::{Change, ChangeKind, Effect, Executed, KeyEnd, MAX_COMMAND_BYTES};

use super::TURN_STEPS;
use super::link::Link;
use crate::history::AppliedBatch;

/// A reply takes the messages of a further entry only while it stays below this size.
const REPLY_BYTES: usize = 64 << 10;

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
    link: &Link,
    batch: &AppliedBatch,
    delivered_through: Index,
    setting_after_batch: Notifications,
) -> EncodedNotices {
    let mut writer = NoticeWriter::new(link, batch.notifications, setting_after_batch);
    let mut notices = Vec::new();
    let mut through = delivered_through;
    for (entry, changes) in batch.entries_from(batch.first()) {
        if entry.id().index <= delivered_through {
            writer.follow_setting(changes);
            continue;
        }
        writer.write(entry, changes);
        if !notices.is_empty() && notices.len() + writer.encoded.len() > REPLY_BYTES {
            break;
        }
        notices.append(&mut writer.encoded);
        through = entry.id().index;
        if writer.steps > TURN_STEPS {
            break;
        }
    }
    let steps = 1 + writer.steps + batch.len() / ENTRIES_PER_STEP + notices.len() / BYTES_PER_STEP;
    EncodedNotices { notices, through, steps }
}

/// The changed keys of an entry can't be listed, so caches must be flushed.
struct MustFlush;

/// The messages of an entry are unknown or too long, so subscribers miss them.
struct Gap;

/// Encodes the notices of consecutive entries for one link.
struct NoticeWriter<'a> {
    link: &'a Link,
    /// The setting that holds for the next entry.
    notifications: Notifications,
    follows_setting: bool,
    /// The notices of the entry that was written last.
    encoded: Vec<u8>,
    /// The work so far.
    steps: usize,
}

impl NoticeWriter<'_> {
    /// The settings are those before and after a batch of entries.
    fn new(link: &Link, before: Notifications, after: Notifications) -> NoticeWriter<'_> {
        let wants_events = link.topics.may_want(CHANNEL_PREFIX);
        NoticeWriter {
            link,
            notifications: if wants_events { before } else { Notifications::OFF },
            follows_setting: wants_events && before != after,
            encoded: Vec::new(),
            steps: 0,
        }
    }

    /// Notes if an entry has changed the setting. Entries that the link has got already need only this.
    fn follow_setting<'c>(&mut self, changes: impl Iterator<Item = Change<'c>>) {
        if !self.follows_setting {
            return;
        }
        for change in changes {
            self.steps += 1;
            if change.key == SETTING_KEY && change.kind != ChangeKind::ExpiryChanged {
                let value = change.written.map(|written| written.value.bytes());
                self.notifications = Notifications::of_value(value.unwrap_or_default());
            }
        }
    }

    /// Replaces [`NoticeWriter::encoded`] with the notices of the next entry.
    fn write<'c>(
        &mut self,
        entry: EntryRef<'_>,
        changes: impl Iterator<Item = Change<'c>> + Clone,
    ) {
        self.encoded.clear();
        let of_redis = Executed::of(entry).filter(|executed| !executed.is_of_etcd());
        if self.put_messages(of_redis, changes.clone()).is_err() {
            self.encoded.clear();
            Notice::Gap.encode(&mut self.encoded);
        } else if self.link.topics.tracks_keys() {
            let start = self.encoded.len();
            if self.put_changed_keys(entry, of_redis, changes.clone()).is_err() {
                self.encoded.truncate(start);
                Notice::Flushed.encode(&mut self.encoded);
            }
        }
        self.follow_setting(changes);
    }

    fn put_messages<'c>(
        &mut self,
        of_redis: Option<Executed<'_>>,
        changes: impl Iterator<Item = Change<'c>> + Clone,
    ) -> Result<(), Gap> {
        let Some(executed) = of_redis else { return self.put_events(changes) };
        // The commands have published their own events. Only the expiries around them are missing.
        self.put_events(changes.clone().filter(|change| change.kind == ChangeKind::ExpiredBefore))?;
        let silent_effects = self.effects_without_events(executed)?;
        for (position, (key, effect)) in executed.effects().enumerate() {
            self.steps += 1;
            match effect {
                Effect::Publish(message) => self.put_message(key, message)?,
                Effect::Delete if position < silent_effects => {
                    self.put_event(Class::Generic, "del", key)?
                }
                _ => {}
            }
        }
        self.put_events(changes.filter(|change| change.kind == ChangeKind::ExpiredAfter))
    }

    /// For how many of its first effects an entry has [omitted](Omitted) the events of deletions.
    fn effects_without_events(&mut self, executed: Executed<'_>) -> Result<usize, Gap> {
        if self.notifications.are_off() {
            return Ok(0);
        }
        for (position, (channel, effect)) in executed.effects().enumerate() {
            match Omitted::of_mark(channel, effect) {
                Some(Omitted::Deletions) => return Ok(position),
                Some(Omitted::Any) => {
                    self.steps += position;
                    return Err(Gap);
                }
                None => {}
            }
        }
        Ok(0)
    }

    /// Adds the keyspace notifications of changes that no executed Redis command has made.
    fn put_events<'c>(&mut self, changes: impl Iterator<Item = Change<'c>>) -> Result<(), Gap> {
        if self.notifications.are_off() {
            return Ok(());
        }
        for change in changes {
            for (class, event) in events_of(&change).into_iter().flatten() {
                self.put_event(class, event, change.key)?;
            }
        }
        Ok(())
    }

    fn put_event(&mut self, class: Class, event: &str, key: &[u8]) -> Result<(), Gap> {
        for (channel, message) in self.notifications.messages(class, event, key) {
            self.steps += 1;
            self.put_message(&channel, message)?;
        }
        Ok(())
    }

    fn put_message(&mut self, channel: &[u8], message: &[u8]) -> Result<(), Gap> {
        if self.link.topics.wants(channel, &mut self.steps) {
            Notice::put_message(channel, message, &mut self.encoded);
        }
        if self.encoded.len() <= MAX_NOTICE_BYTES { Ok(()) } else { Err(Gap) }
    }

    /// Adds the keys that the entry has changed.
    fn put_changed_keys<'c>(
        &mut self,
        entry: EntryRef<'_>,
        of_redis: Option<Executed<'_>>,
        changes: impl Iterator<Item = Change<'c>>,
    ) -> Result<(), MustFlush> {
        // A user who loses the right to a key isn't told of its changes any more.
        if entry.kind() == EntryKind::PERMISSIONS {
            return Err(MustFlush);
        }
        let index = entry.id().index;
        let max_length = (self.encoded.len() + MAX_CHANGED_KEY_BYTES).min(MAX_NOTICE_BYTES);
        for change in changes {
            if change.kind.is_expiry() {
                self.put_changed_key(index, change.key, Cause::Expiry, max_length)?;
            } else if of_redis.is_none() {
                self.put_changed_key(index, change.key, Cause::Command, max_length)?;
            }
        }
        // The record omits a key that Redis commands have created and deleted again. But a command between
        // the two may have read it.
        let mut previous_key: &[u8] = &[];
        for (key, effect) in of_redis.iter().flat_map(Executed::effects) {
            match effect {
                Effect::Publish(_) if key == FLUSH_CHANNEL => return Err(MustFlush),
                Effect::Publish(_) | Effect::Expire => {}
                _ if key == previous_key => {}
                _ => {
                    previous_key = key;
                    self.put_changed_key(index, key, Cause::Command, max_length)?;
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
        cause: Cause,
        max_length: usize,
    ) -> Result<(), MustFlush> {
        self.steps += 1;
        // As in Redis, caches know only the names of keys, whatever their databases are.
        if let Some((_, name)) = Database::split(key)
            && self.link.topics.tracks(name, &mut self.steps)
            && self.link.may_read_key(key)
        {
            Notice::put_changed(index, name, cause, &mut self.encoded);
        }
        if self.encoded.len() <= max_length { Ok(()) } else { Err(MustFlush) }
    }
}

/// The events that Redis has for the command with the same result, in their order.
fn events_of(change: &Change<'_>) -> [Option<(Class, &'static str)>; 3] {
    let main = match change.kind {
        ChangeKind::Put | ChangeKind::Replaced if change.is_increment => (Class::String, "incrby"),
        ChangeKind::Put | ChangeKind::Replaced => (Class::String, "set"),
        ChangeKind::ExpiryChanged => (Class::Generic, "expire"),
        ChangeKind::Deleted | ChangeKind::DeletedWithRange => (Class::Generic, "del"),
        ChangeKind::ExpiredBefore | ChangeKind::ExpiredAfter => (Class::Expired, "expired"),
    };
    let is_new = change.written.is_some_and(|written| written.version == 1);
    let sets_expiry = change.written.is_some_and(|written| matches!(written.end, KeyEnd::At(_)));
    [
        is_new.then_some((Class::NewKey, "new")),
        Some(main),
        sets_expiry.then_some((Class::Generic, "expire")),
    ]
}
