//! Keyspace notifications: which of them are on, and their messages.
//!
//! Only a command knows the name of its event, such as `lpush`. So the commands that the leader executes publish
//! their notifications in their entries (`keyspace/notifying.rs`). For all other changes, such as an expiry, the
//! leader derives them from the record of changes (`kv_server/hub/notices.rs`).

use std::fmt::{self, Write};

use raft_state::kv::{Effect, Store, Typed};

use super::Database;

/// The key of the store that has the value of `notify-keyspace-events`. It is absent while they are off. It belongs
/// to no database, so no Redis client can name it.
pub const SETTING_KEY: &[u8] = b"\xffredis/notify-keyspace-events";

/// What the channels of all notifications begin with.
pub const CHANNEL_PREFIX: &[u8] = b"__key";

/// The channel of the mark for [`Omitted`] notifications. It is a shard channel, so no pattern matches it.
pub const OMISSION_CHANNEL: &[u8] = b"\xffshard/\xffomitted";

/// The letters of the setting. The first [`CLASSES_OF_A`] are in the order in which Redis shows them. `e` (evictions)
/// and `d` (modules) are accepted, but never happen here.
const LETTERS: &[u8] = b"g$lshzxetdnKE";

/// The letter `A` stands for so many of the [`LETTERS`].
const CLASSES_OF_A: usize = 10;
const BITS_OF_A: u16 = (1 << CLASSES_OF_A) - 1;

/// The letters for the two kinds of channels: one for each key, and one for each event.
const BY_KEY: u8 = b'K';
const BY_EVENT: u8 = b'E';

/// A group of events, with its letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Class {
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

/// The notifications for which an entry had no room. They belong to the effects before the mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Omitted {
    /// The event `del` for each deleted key, which the leader can derive.
    Deletions,
    /// Unknown events, which subscribers miss.
    Any,
}

impl Omitted {
    pub const fn message(self) -> &'static [u8] {
        match self {
            Omitted::Deletions => b"del",
            Omitted::Any => b"any",
        }
    }

    /// What an effect says, if it is the mark.
    pub fn of_mark(channel: &[u8], effect: Effect<'_>) -> Option<Omitted> {
        let is_marked = |omitted: &Omitted| {
            channel == OMISSION_CHANNEL && effect == Effect::Publish(omitted.message())
        };
        [Omitted::Deletions, Omitted::Any].into_iter().find(is_marked)
    }
}

pub(super) fn is_notification(channel: &[u8], effect: Effect<'_>) -> bool {
    matches!(effect, Effect::Publish(_)) && channel.starts_with(CHANNEL_PREFIX)
}

/// The value of `notify-keyspace-events`: a bit for each of its letters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Notifications(u16);

impl Notifications {
    pub const OFF: Notifications = Notifications(0);

    /// Reads the letters of the setting.
    pub fn parse(letters: &[u8]) -> Result<Notifications, &'static str> {
        let mut bits = 0;
        for letter in letters {
            bits |= match letter {
                b'A' => BITS_OF_A,
                b'm' => return Err("Key-miss events aren't supported: reads leave no trace."),
                _ => {
                    bit_of(*letter).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtdn'.")?
                }
            };
        }
        Ok(Notifications(bits))
    }

    /// The setting that a value of [`SETTING_KEY`] means. Any program can write the key, so it may be invalid.
    pub fn of_value(value: &[u8]) -> Notifications {
        if value.len() > LETTERS.len() {
            return Notifications::OFF;
        }
        Notifications::parse(value).unwrap_or_default()
    }

    /// The setting in a store.
    pub fn of(store: &Store) -> Notifications {
        match store.typed(SETTING_KEY) {
            Some((Typed::String(value), _)) => Notifications::of_value(value),
            _ => Notifications::OFF,
        }
    }

    pub const fn are_off(self) -> bool {
        self.0 == 0
    }

    fn has(self, letter: u8) -> bool {
        bit_of(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    /// The channels on which an event of this key of the store is published, each with its message.
    pub fn messages<'a>(
        self,
        class: Class,
        event: &'a str,
        key: &'a [u8],
    ) -> Vec<(Vec<u8>, &'a [u8])> {
        let mut messages = Vec::new();
        let Some((database, name)) = Database::split(key).filter(|_| self.has(class as u8)) else {
            return messages;
        };
        let number = database.number();
        if self.has(BY_KEY) {
            let channel = [format!("__keyspace@{number}__:").as_bytes(), name].concat();
            messages.push((channel, event.as_bytes()));
        }
        if self.has(BY_EVENT) {
            messages.push((format!("__keyevent@{number}__:{event}").into_bytes(), name));
        }
        messages
    }
}

impl fmt::Display for Notifications {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut letters = LETTERS;
        if self.0 & BITS_OF_A == BITS_OF_A {
            f.write_char('A')?;
            letters = &LETTERS[CLASSES_OF_A..];
        }
        let mut present = letters.iter().filter(|letter| self.has(**letter));
        present.try_for_each(|letter| f.write_char(char::from(*letter)))
    }
}

fn bit_of(letter: u8) -> Option<u16> {
    LETTERS.iter().position(|known| *known == letter).map(|at| 1 << at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_survives_its_key() {
        for setting in (0..1 << LETTERS.len()).map(Notifications) {
            assert_eq!(Notifications::of_value(setting.to_string().as_bytes()), setting);
        }
    }

    #[test]
    fn channels_name_the_database_and_keys_of_none_have_no_events() {
        let all = Notifications::parse(b"KEA").unwrap();
        assert_eq!(all.to_string(), "AKE");
        let expected = [
            (b"__keyspace@12__:k".to_vec(), &b"del"[..]),
            (b"__keyevent@12__:del".to_vec(), &b"k"[..]),
        ];
        assert_eq!(all.messages(Class::Generic, "del", b"\xff12/k"), expected);
        assert_eq!(all.messages(Class::NewKey, "new", b"k"), []);
        for key in [SETTING_KEY, b"\xff0/k", b"\xff01/k", b"\xff16/k", b"\xff1/", b"\xff"] {
            assert_eq!(all.messages(Class::Generic, "del", key), []);
        }
    }
}
