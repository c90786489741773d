//! Looks up the keys of many entries together, before they are applied one by one. The look-ups only load the
//! keys' records into the processor's cache. Done together, their waits for memory overlap.

use arrayvec::ArrayVec;

use super::machine::Decoded;
use super::{Command, Store, UserCommand};
use crate::machine::StateMachine;
use crate::model::{EntryKind, EntryRef};

/// The most keys, and the most entries, of one call. So many records stay in the cache until their entries are
/// applied.
const MAX_KEYS: usize = 256;

impl Store {
    /// Prefetches the keys of the first entries, and returns how many entries that were. The caller calls again
    /// once it has applied them. Returns `usize::MAX` if the store is so small that it stays in the cache anyway.
    pub(crate) fn prefetch(&self, entries: &mut dyn Iterator<Item = EntryRef<'_>>) -> usize {
        if !self.map.exceed_cache() {
            return usize::MAX;
        }
        let mut keys = ArrayVec::<&[u8], MAX_KEYS>::new();
        let mut entry_count = 0;
        // Half of the room is left for the last entry, which may have many keys.
        while entry_count < MAX_KEYS
            && keys.len() < MAX_KEYS / 2
            && let Some(entry) = entries.next()
        {
            entry_count += 1;
            collect_keys(entry, &mut keys);
        }
        // A single look-up has no other to overlap with, so prefetching it would gain nothing.
        if keys.len() > 1 {
            self.map.prefetch(&keys);
        }
        entry_count
    }
}

/// Adds the keys that an entry will probably touch, as far as `keys` has room. A missing key only costs time.
#[inline]
fn collect_keys<'a>(entry: EntryRef<'a>, keys: &mut ArrayVec<&'a [u8], MAX_KEYS>) {
    // Adds a key, unless it repeats the previous one. Returns false once `keys` is full, which makes `all` below
    // skip the rest of the entry.
    let mut add = |key: &'a [u8]| {
        if keys.last() == Some(&key) {
            return true;
        }
        keys.try_push(key).is_ok()
    };
    match command_of(entry) {
        Some(Decoded::Plain(Command::Change { operation, .. }, _)) => {
            add(operation.key());
        }
        Some(Decoded::Plain(Command::Transact { transaction, .. }, _)) => {
            // This guesses that the transaction's conditions hold.
            let conditions_hold = true;
            let actions = transaction.actions(conditions_hold);
            actions.filter_map(|action| action.only_key()).all(add);
        }
        Some(Decoded::Executed(executed)) => {
            executed.effects().all(|(key, _)| add(key));
        }
        _ => {}
    }
}

/// The store's command in an entry. `None` for any other entry, and for a malformed one.
fn command_of(entry: EntryRef<'_>) -> Option<Decoded<'_>> {
    let command = match entry.kind() {
        EntryKind::COMMAND => entry.payload(),
        EntryKind::USER_COMMAND => UserCommand::decode(entry.payload()).ok()?.command,
        _ => return None,
    };
    Store::decode(command).ok()
}
