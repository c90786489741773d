//! How commands publish their [keyspace notifications](crate::redis::notifications). Each message is an effect, like
//! that of `PUBLISH`, so it is rolled back and committed together with its command.

use std::mem;

use raft_state::kv::Effect;

use super::Keyspace;
use crate::redis::expiry::Left;
use crate::redis::link::FLUSH_CHANNEL;
use crate::redis::notifications::{Class, Notifications};
use crate::redis::stop::Result;

/// A message isn't charged as a change, so that a call may make as many changes with notifications as without.
const NO_CHANGE: usize = 0;

impl Keyspace<'_> {
    /// Publishes an event of a key, if its class is on. The user needs no right to the channels.
    #[inline]
    pub(in crate::redis) fn notify(&mut self, class: Class, event: &str, key: &[u8]) -> Result<()> {
        if self.notifications.are_off() {
            return Ok(());
        }
        for (channel, message) in self.notifications.messages(class, event, key) {
            self.record(&channel, Effect::Publish(message), NO_CHANGE)?;
        }
        Ok(())
    }

    /// Publishes the event of a command that has removed elements, and then `del` if none is left.
    pub(in crate::redis) fn notify_removal(
        &mut self,
        class: Class,
        event: &str,
        key: &[u8],
    ) -> Result<()> {
        self.notify(class, event, key)?;
        if !self.notifications.are_off() && self.store().typed(key).is_none() {
            self.notify(Class::Generic, "del", key)?;
        }
        Ok(())
    }

    /// Deletes a key as `DEL` does, and returns whether it existed.
    pub(in crate::redis) fn delete_and_notify(&mut self, key: &[u8]) -> Result<bool> {
        let existed = self.delete(key)?;
        if existed {
            let other_messages = self.omission.other_messages;
            self.notify(Class::Generic, "del", key)?;
            self.omission.note_plain_deletion(other_messages);
        }
        Ok(existed)
    }

    /// Sets a key as `SET` does.
    pub(in crate::redis) fn put_and_notify(
        &mut self,
        key: &[u8],
        value: &[u8],
        time_to_live: Left,
    ) -> Result<()> {
        // An expiry in the past deletes the key.
        if time_to_live == Left::Nothing {
            return self.delete_and_notify(key).map(drop);
        }
        self.put(key, value, time_to_live)?;
        self.notify(Class::String, "set", key)?;
        if let Left::Time(_) = time_to_live {
            self.notify(Class::Generic, "expire", key)?;
        }
        Ok(())
    }

    /// Sets the time to live of an existing key as `EXPIRE` and `PERSIST` do.
    pub(in crate::redis) fn expire_and_notify(
        &mut self,
        key: &[u8],
        time_to_live: Left,
    ) -> Result<()> {
        let event = match time_to_live {
            Left::Time(_) => Some("expire"),
            Left::Nothing => return self.delete_and_notify(key).map(drop),
            Left::Unlimited if self.expires_at(key).is_some() => Some("persist"),
            Left::Unlimited | Left::Kept => None,
        };
        self.set_time_to_live(key, time_to_live)?;
        event.map_or(Ok(()), |event| self.notify(Class::Generic, event, key))
    }

    /// Replaces a key with the collection that `fill` writes, as `SUNIONSTORE` does. That is one event.
    pub(in crate::redis) fn store_and_notify(
        &mut self,
        class: Class,
        event: &str,
        key: &[u8],
        fill: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let existed = self.delete(key)?;
        let notifications = mem::replace(&mut self.notifications, Notifications::OFF);
        let filled = fill(self);
        self.notifications = notifications;
        filled?;
        let exists = self.store().typed(key).is_some();
        match (existed, exists) {
            (false, false) => Ok(()),
            (true, false) => self.notify(Class::Generic, "del", key),
            (true, true) => self.notify(class, event, key),
            (false, true) => {
                self.notify_creation(key)?;
                self.notify(class, event, key)
            }
        }
    }

    pub(super) fn notify_creation(&mut self, key: &[u8]) -> Result<()> {
        self.notify(Class::NewKey, "new", key)
    }

    /// Marks the entry as a flush, after which clients empty their caches.
    pub(in crate::redis) fn notify_flush(&mut self) -> Result<()> {
        self.record(FLUSH_CHANNEL, Effect::Publish(b""), NO_CHANGE)
    }
}
