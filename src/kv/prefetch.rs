//! Looks up the keys of many entries together, before they are applied one by one. That changes nothing but the
//! processor's cache.

use arrayvec::ArrayVec;

use super::machine::Decoded;
use super::{Command, Store, UserCommand};
use crate::machine::StateMachine;
use crate::model::{EntryKind, EntryRef};

/// So many records stay in the cache until their entries are applied.
const KEYS: usize = 256;

impl Store {
    /// Prepares for some of these entries, and returns for how many; `usize::MAX` if none needs it.
    pub(crate) fn prefetch(&self, entries: &mut dyn Iterator<Item = EntryRef<'_>>) -> usize {
        if !self.map.exceed_cache() {
            return usize::MAX;
        }
        let mut keys = ArrayVec::<&[u8], KEYS>::new();
        let mut count = 0;
        // Half of the room is left for the last entry, which may have many keys.
        while count < KEYS
            && keys.len() < KEYS / 2
            && let Some(entry) = entries.next()
        {
            count += 1;
            // It returns false once there is no room, which ends the walk through the entry.
            let mut add = |key| keys.last() == Some(&key) || keys.try_push(key).is_ok();
            match command_of(entry) {
                Some(Decoded::Plain(Command::Change { operation, .. }, _)) => add(operation.key()),
                Some(Decoded::Plain(Command::Transact { transaction, .. }, _)) => {
                    transaction.actions(true).filter_map(|action| action.only_key()).all(add)
                }
                Some(Decoded::Executed(executed)) => executed.effects().all(|(key, _)| add(key)),
                _ => true,
            };
        }
        // A single look-up has no other to wait with.
        if keys.len() > 1 {
            self.map.prefetch(&keys);
        }
        count
    }
}

fn command_of(entry: EntryRef<'_>) -> Option<Decoded<'_>> {
    let command = match entry.kind() {
        EntryKind::COMMAND => entry.payload(),
        EntryKind::USER_COMMAND => UserCommand::decode(entry.payload()).ok()?.command,
        _ => return None,
    };
    Store::decode(command).ok()
}
