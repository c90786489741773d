//! Keyspace notifications: which ones are enabled, and the messages that they publish.
//!
//! Only a command knows the name of its event, such as `lpush`. So the commands that the leader
//! executes publish their notifications in their log entries (`keyspace/notify.rs`). For all other
//! changes, such as an expiry, the leader derives the notifications from the store's change journal
//! (in the `hub` module of `raft-kv-server`).

use std::fmt::{self, Write};

use raft_state::kv::{Effect, Store, TypedValue};

use super::Database;

/// The store key that holds the value of `notify-keyspace-events`. It is absent while notifications
/// are disabled. It belongs to no database, so no Redis client can access it.
pub const SETTING_KEY: &[u8] = b"\xffredis/notify-keyspace-events";

/// The common prefix of all notification channels.
pub const CHANNEL_PREFIX: &[u8] = b"__key";

/// The channel of the [`OmittedEvents`] marker. It is a shard channel, so no pattern matches it.
pub const OMISSION_CHANNEL: &[u8] = b"\xffshard/\xffomitted";

/// The flag letters of the setting. The first [`ALL_CLASSES_COUNT`] are in the order in which Redis
/// prints them. `e` (evictions) and `d` (modules) are accepted, but those events never occur here.
const FLAG_LETTERS: &[u8] = b"g$lshzxetdnKE";

/// The flag `A` ("all") is an alias for this many leading [`FLAG_LETTERS`].
const ALL_CLASSES_COUNT: usize = 10;
const ALL_CLASSES_MASK: u16 = (1 << ALL_CLASSES_COUNT) - 1;

/// The flags for the two kinds of channel: one channel per key, and one per event.
const KEYSPACE_FLAG: u8 = b'K';
const KEYEVENT_FLAG: u8 = b'E';

/// A class of events. The discriminant is its flag letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum EventClass {
    Generic = b'g',
    String = b'$',
    List = b'l',
    Set = b's',
    Hash = b'h',
    SortedSet = b'z',
    Expired = b'x',
    Stream = b't',
    NewKey = b'n',
}

/// The notifications that didn't fit into a log entry. The entry holds an *omission marker* in
/// their place, a message that covers the effects before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OmittedEvents {
    /// The event `del` for each deleted key, which the leader can derive.
    Deletions,
    /// Unknown events, which subscribers miss.
    Any,
}

impl OmittedEvents {
    pub const fn message(self) -> &'static [u8] {
        match self {
            OmittedEvents::Deletions => b"del",
            OmittedEvents::Any => b"any",
        }
    }

    /// Decodes an effect, if it is an omission marker.
    pub fn from_marker(channel: &[u8], effect: Effect<'_>) -> Option<OmittedEvents> {
        let matches_marker = |omitted: &OmittedEvents| {
            channel == OMISSION_CHANNEL && effect == Effect::Publish(omitted.message())
        };
        [OmittedEvents::Deletions, OmittedEvents::Any].into_iter().find(matches_marker)
    }
}

pub(super) fn is_notification(channel: &[u8], effect: Effect<'_>) -> bool {
    matches!(effect, Effect::Publish(_)) && channel.starts_with(CHANNEL_PREFIX)
}

/// The value of `notify-keyspace-events`: a bit for each of its letters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NotificationFlags(u16);

impl NotificationFlags {
    pub const OFF: NotificationFlags = NotificationFlags(0);

    /// Parses the flag letters of the setting.
    pub fn parse(letters: &[u8]) -> Result<NotificationFlags, &'static str> {
        let mut bits = 0;
        for letter in letters {
            bits |= match letter {
                b'A' => ALL_CLASSES_MASK,
                b'm' => return Err("Key-miss events aren't supported: reads leave no trace."),
                _ => flag_bit(*letter)
                    .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtdn'.")?,
            };
        }
        Ok(NotificationFlags(bits))
    }

    /// Parses a value of [`SETTING_KEY`]. Any program can write that key, so the value may be
    /// invalid; it then disables notifications.
    pub fn from_value(value: &[u8]) -> NotificationFlags {
        if value.len() > FLAG_LETTERS.len() {
            return NotificationFlags::OFF;
        }
        NotificationFlags::parse(value).unwrap_or_default()
    }

    /// Reads the setting from a store.
    pub fn from_store(store: &Store) -> NotificationFlags {
        match store.get_typed(SETTING_KEY) {
            Some((TypedValue::String(value), _)) => NotificationFlags::from_value(value),
            _ => NotificationFlags::OFF,
        }
    }

    pub const fn is_off(self) -> bool {
        self.0 == 0
    }

    fn has_flag(self, letter: u8) -> bool {
        flag_bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    /// Returns the channels and messages to publish for an event on `key`, which includes its
    /// database prefix.
    pub fn messages<'a>(
        self,
        class: EventClass,
        event: &'a str,
        key: &'a [u8],
    ) -> Vec<(Vec<u8>, &'a [u8])> {
        let mut messages = Vec::new();
        let Some((database, name)) =
            Database::split_key(key).filter(|_| self.has_flag(class as u8))
        else {
            return messages;
        };
        let db_number = database.number();
        if self.has_flag(KEYSPACE_FLAG) {
            let channel = [format!("__keyspace@{db_number}__:").as_bytes(), name].concat();
            messages.push((channel, event.as_bytes()));
        }
        if self.has_flag(KEYEVENT_FLAG) {
            messages.push((format!("__keyevent@{db_number}__:{event}").into_bytes(), name));
        }
        messages
    }
}

impl fmt::Display for NotificationFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut letters = FLAG_LETTERS;
        if self.0 & ALL_CLASSES_MASK == ALL_CLASSES_MASK {
            f.write_char('A')?;
            letters = &FLAG_LETTERS[ALL_CLASSES_COUNT..];
        }
        let mut enabled = letters.iter().filter(|letter| self.has_flag(**letter));
        enabled.try_for_each(|letter| f.write_char(char::from(*letter)))
    }
}

fn flag_bit(letter: u8) -> Option<u16> {
    FLAG_LETTERS.iter().position(|known| *known == letter).map(|index| 1 << index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_combination_round_trips() {
        for flags in (0..1 << FLAG_LETTERS.len()).map(NotificationFlags) {
            assert_eq!(NotificationFlags::from_value(flags.to_string().as_bytes()), flags);
        }
    }

    #[test]
    fn channels_include_the_database_and_keys_outside_databases_have_no_events() {
        let flags = NotificationFlags::parse(b"KEA").unwrap();
        assert_eq!(flags.to_string(), "AKE");
        let expected = [
            (b"__keyspace@12__:k".to_vec(), &b"del"[..]),
            (b"__keyevent@12__:del".to_vec(), &b"k"[..]),
        ];
        assert_eq!(flags.messages(EventClass::Generic, "del", b"\xff12/k"), expected);
        assert_eq!(flags.messages(EventClass::NewKey, "new", b"k"), []);
        for key in [SETTING_KEY, b"\xff0/k", b"\xff01/k", b"\xff16/k", b"\xff1/", b"\xff"] {
            assert_eq!(flags.messages(EventClass::Generic, "del", key), []);
        }
    }
}
