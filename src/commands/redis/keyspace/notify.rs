//! Publishes [keyspace notifications](crate::redis::notifications) for commands. As with `PUBLISH`,
//! each message is an effect, so it is committed or rolled back together with its command.

use std::mem;

use raft_state::kv::Effect;

use super::Keyspace;
use crate::redis::error::Result;
use crate::redis::expiry::Ttl;
use crate::redis::link::FLUSH_CHANNEL;
use crate::redis::notifications::{EventClass, NotificationFlags};

/// Notifications don't count toward a log entry's limit on changes, so that enabling them doesn't
/// reduce the number of changes that a command can make.
const NOTIFICATION_COST: usize = 0;

impl Keyspace<'_> {
    /// Publishes `event` for `key` if its class is enabled. The user needs no permission on the
    /// channels.
    #[inline]
    pub(in crate::redis) fn notify(
        &mut self,
        class: EventClass,
        event: &str,
        key: &[u8],
    ) -> Result<()> {
        if self.notifications.is_off() {
            return Ok(());
        }
        for (channel, message) in self.notifications.messages(class, event, key) {
            self.record_effect(&channel, Effect::Publish(message), NOTIFICATION_COST)?;
        }
        Ok(())
    }

    /// Publishes the event of a command that removed elements, followed by `del` if the collection
    /// is now empty.
    pub(in crate::redis) fn notify_removal(
        &mut self,
        class: EventClass,
        event: &str,
        key: &[u8],
    ) -> Result<()> {
        self.notify(class, event, key)?;
        if !self.notifications.is_off() && self.store().get_typed(key).is_none() {
            self.notify(EventClass::Generic, "del", key)?;
        }
        Ok(())
    }

    /// Deletes a key as `DEL` does, and returns whether it existed.
    pub(in crate::redis) fn delete_and_notify(&mut self, key: &[u8]) -> Result<bool> {
        let existed = self.delete(key)?;
        if existed {
            // If the notifications don't fit in the log entry, this `del` event can be omitted,
            // since the leader can derive it from the deletion. So count it as part of a *plain*
            // deletion, and not among the other notifications.
            let notifications_before = self.notification_overflow.other_notification_count;
            self.notify(EventClass::Generic, "del", key)?;
            self.notification_overflow.record_plain_deletion(notifications_before);
        }
        Ok(existed)
    }

    /// Sets a key as `SET` does.
    pub(in crate::redis) fn put_and_notify(
        &mut self,
        key: &[u8],
        value: &[u8],
        ttl: Ttl,
    ) -> Result<()> {
        // An expiry in the past deletes the key.
        if ttl == Ttl::Expired {
            return self.delete_and_notify(key).map(drop);
        }
        self.put(key, value, ttl)?;
        self.notify(EventClass::String, "set", key)?;
        if let Ttl::Remaining(_) = ttl {
            self.notify(EventClass::Generic, "expire", key)?;
        }
        Ok(())
    }

    /// Sets the TTL of an existing key as `EXPIRE` and `PERSIST` do.
    pub(in crate::redis) fn set_ttl_and_notify(&mut self, key: &[u8], ttl: Ttl) -> Result<()> {
        let event = match ttl {
            Ttl::Remaining(_) => Some("expire"),
            Ttl::Expired => return self.delete_and_notify(key).map(drop),
            Ttl::Unlimited if self.expires_at(key).is_some() => Some("persist"),
            Ttl::Unlimited | Ttl::Keep => None,
        };
        self.set_ttl(key, ttl)?;
        event.map_or(Ok(()), |event| self.notify(EventClass::Generic, event, key))
    }

    /// Replaces a key with the collection that `fill` writes, as `SUNIONSTORE` does. The
    /// replacement is published as a single event.
    pub(in crate::redis) fn replace_and_notify(
        &mut self,
        class: EventClass,
        event: &str,
        key: &[u8],
        fill: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let existed = self.delete(key)?;
        let saved_notifications = mem::replace(&mut self.notifications, NotificationFlags::OFF);
        let result = fill(self);
        self.notifications = saved_notifications;
        result?;
        let exists = self.store().get_typed(key).is_some();
        match (existed, exists) {
            (false, false) => Ok(()),
            (true, false) => self.notify(EventClass::Generic, "del", key),
            (true, true) => self.notify(class, event, key),
            (false, true) => {
                self.notify_creation(key)?;
                self.notify(class, event, key)
            }
        }
    }

    pub(super) fn notify_creation(&mut self, key: &[u8]) -> Result<()> {
        self.notify(EventClass::NewKey, "new", key)
    }

    /// Marks the log entry as a flush, which makes clients invalidate their caches.
    pub(in crate::redis) fn notify_flush(&mut self) -> Result<()> {
        self.record_effect(FLUSH_CHANNEL, Effect::Publish(b""), NOTIFICATION_COST)
    }
}
