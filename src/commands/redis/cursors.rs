//! The cursors of `SCAN`. A scan goes through the keys in order, so its cursor stands for the next key's name.
//!
//! - A *spelled* cursor is `1` and three digits for each byte of the name. It needs no state, so every node of
//!   every version continues it. Gates and nodes exchange this form.
//! - A *short* cursor is `1` and 13 digits of the name's hash. Clients and scripts get this form, since they
//!   keep a cursor in a double, and Lua's `tostring` has only 14 digits.
//!
//! A gate or node that hands out a short cursor remembers its name in [`Cursors`]. That is only a cache: a gate
//! passes an unknown cursor on, and the leader searches the keys for the hash. If that key is gone, the scan
//! begins again, so it misses nothing.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft_model::Hash128;

use super::Reply;
use super::scan_progress::Progress;

/// How many names are remembered. Each has at most 4 KiB.
const MAX_CURSORS: usize = 4096;

/// The digits of the hash in a short cursor. This isn't a multiple of three, so the length of a cursor tells
/// whether it is short or spelled.
const HASH_DIGITS: usize = 13;

/// Where a scan continues.
#[derive(Debug)]
pub(super) enum Cursor {
    /// At this name. It is empty at the beginning.
    Spelled(Vec<u8>),
    /// At the name with this [`hash`].
    Short(u64),
}

impl Cursor {
    pub(super) fn parse(text: &[u8]) -> Option<Cursor> {
        if text == b"0" {
            return Some(Cursor::Spelled(Vec::new()));
        }
        let digits = text.strip_prefix(b"1")?;
        if digits.len() == HASH_DIGITS {
            return decimal(digits).map(Cursor::Short);
        }
        let (bytes, []) = digits.as_chunks::<3>() else { return None };
        bytes.iter().map(|byte| decimal(byte)).collect::<Option<_>>().map(Cursor::Spelled)
    }
}

fn decimal<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// The spelled cursor for a name.
pub(super) fn spell(name: &[u8]) -> Bytes {
    let digits = |byte: &u8| [byte / 100, byte / 10 % 10, byte % 10].map(|digit| b'0' + digit);
    std::iter::once(b'1').chain(name.iter().flat_map(digits)).collect()
}

/// The number in the short cursor for a name. Gates and nodes of all versions must agree on it.
pub(super) fn hash(name: &[u8]) -> u64 {
    Hash128::new().bytes(name).finish() as u64 % 10_u64.pow(HASH_DIGITS as u32)
}

/// The names for the latest short cursors. Clones share them.
///
/// Names are remembered separately for each `user`, a number that the caller chooses. Otherwise a user could
/// send the hash of a guessed name, and learn whether another user's scan has passed such a key.
#[derive(Clone, Debug, Default)]
pub struct Cursors(Arc<Mutex<Table>>);

/// A user, and the hash of a name.
type Slot = (u64, u64);

#[derive(Debug, Default)]
struct Table {
    remembered: HashMap<Slot, Remembered>,
    /// The same cursors in the order of eviction.
    by_priority: BTreeMap<Priority, Slot>,
    /// A counter that serves as the clock for `last_use`.
    uses: u64,
}

#[derive(Debug)]
struct Remembered {
    name: Box<[u8]>,
    /// Only nodes use this.
    progress: Progress,
    /// How many scans have got this cursor and not continued yet. Scans of the same keys get the same ones.
    holders: u32,
    last_use: u64,
}

/// A cursor that nobody holds is needed only for a retry. It is evicted first, so a fast scan doesn't displace
/// a slow one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Priority {
    is_held: bool,
    last_use: u64,
}

impl Remembered {
    const fn priority(&self) -> Priority {
        Priority { is_held: self.holders > 0, last_use: self.last_use }
    }
}

impl Cursors {
    /// Remembers a name, and returns its short cursor.
    pub(super) fn open(&self, user: u64, name: &[u8], progress: Progress) -> Bytes {
        let hash = hash(name);
        let mut table = self.table();
        let (progress, holders) = match table.remove((user, hash)) {
            Some(held) if held.holders > 0 => {
                (held.progress.merge(progress), held.holders.saturating_add(1))
            }
            _ => (progress, 1),
        };
        table.insert((user, hash), name.into(), progress, holders);
        format!("1{hash:0HASH_DIGITS$}").into()
    }

    /// Notes that a scan continues at the name with this hash, and returns what is cached of it.
    pub(super) fn resume(&self, user: u64, hash: u64) -> Option<(Vec<u8>, Progress)> {
        let mut table = self.table();
        let Remembered { name, progress, holders, .. } = table.remove((user, hash))?;
        table.insert((user, hash), name.clone(), progress, holders.saturating_sub(1));
        Some((name.into(), progress))
    }

    /// Replaces a client's short cursor with the spelled one, if its name is known.
    pub fn lengthen(&self, user: u64, cursor: &mut Bytes) {
        if let Some(Cursor::Short(hash)) = Cursor::parse(cursor)
            && let Some((name, _)) = self.resume(user, hash)
        {
            *cursor = spell(&name);
        }
    }

    /// Replaces the spelled cursor in a reply to `SCAN` with the short one.
    pub fn shorten(&self, user: u64, reply: &mut Reply) {
        if let Reply::Array(parts) = reply
            && let Some(Reply::Bulk(cursor)) = parts.first_mut()
            && let Some(Cursor::Spelled(name)) = Cursor::parse(cursor)
            && !name.is_empty()
        {
            *cursor = self.open(user, &name, Progress::default());
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn remove(&mut self, slot: Slot) -> Option<Remembered> {
        let removed = self.remembered.remove(&slot)?;
        self.by_priority.remove(&removed.priority());
        Some(removed)
    }

    /// The slot must be free.
    fn insert(&mut self, slot: Slot, name: Box<[u8]>, progress: Progress, holders: u32) {
        self.uses += 1;
        let remembered = Remembered { name, progress, holders, last_use: self.uses };
        self.by_priority.insert(remembered.priority(), slot);
        self.remembered.insert(slot, remembered);
        if self.remembered.len() > MAX_CURSORS
            && let Some((_, evicted)) = self.by_priority.pop_first()
        {
            self.remembered.remove(&evicted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: u64 = 1;

    #[test]
    fn abandoned_scans_displace_the_oldest_cursor_and_a_long_scan_displaces_none() {
        let cursors = Cursors::default();
        let is_known = |name: &[u8]| cursors.table().remembered.contains_key(&(USER, hash(name)));
        // The long scan passes this name, too.
        let slow = 7_usize.to_be_bytes();
        cursors.open(USER, &slow, Progress::default());
        for page in 0..2 * MAX_CURSORS {
            let name = page.to_be_bytes();
            cursors.open(USER, &name, Progress::default());
            assert_eq!(cursors.resume(USER, hash(&name)).unwrap().0, name);
        }
        assert!(is_known(&slow));
        for scan in 0..MAX_CURSORS {
            cursors.open(USER, scan.to_string().as_bytes(), Progress::default());
        }
        assert!(!is_known(&slow) && is_known(b"0"));
        let table = cursors.table();
        assert_eq!([table.remembered.len(), table.by_priority.len()], [MAX_CURSORS; 2]);
    }

    #[test]
    fn a_user_learns_nothing_from_the_cursor_of_another() {
        let cursors = Cursors::default();
        cursors.open(USER, b"secret", Progress::default());
        assert_eq!(cursors.resume(USER + 1, hash(b"secret")), None);
    }
}
