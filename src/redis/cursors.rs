//! The cursors of `SCAN`. A scan goes through the keys in order, so its cursor stands for the next key's name.
//!
//! - A *spelled* cursor is `1` and three digits for each byte of the name. It needs no state, so every node of
//!   every version continues it. Gates and nodes exchange this form.
//! - A *short* cursor is `1` and 13 digits of the name's hash. Clients and scripts get this form, since they
//!   keep a cursor in a double, and Lua's `tostring` has only 14 digits.
//!
//! A gate or node that hands out a short cursor remembers its name in [`Cursors`]. That is only a cache: a gate
//! passes an unknown cursor on, a follower refers it to the leader, and the leader searches the keys for the
//! hash. If that key is gone, the scan begins again, so it misses nothing.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::Reply;
use crate::model::Hash128;

/// How many names are remembered. Each has at most 4 KiB.
const MAX_CURSORS: usize = 4096;

/// The digits of the hash in a short cursor. No spelled cursor has as many, since it isn't a multiple of three.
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
#[derive(Clone, Debug, Default)]
pub struct Cursors(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    names: HashMap<u64, (Box<[u8]>, Priority)>,
    /// The hashes of `names`. The first one is evicted next.
    by_priority: BTreeMap<Priority, u64>,
    uses: u64,
}

/// A cursor that was continued is needed only for a retry. It is evicted first, so a fast scan doesn't displace
/// a slow one. Each variant has the number of the cursor's last use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Priority {
    Continued(u64),
    Open(u64),
}

impl Cursors {
    /// Remembers a name, and returns its short cursor.
    pub(super) fn open(&self, name: &[u8]) -> Bytes {
        let hash = hash(name);
        self.table().insert(hash, name.into(), Priority::Open);
        format!("1{hash:0HASH_DIGITS$}").into()
    }

    /// Notes that a scan continues at the name with this hash, and returns the name if it is known.
    pub(super) fn resume(&self, hash: u64) -> Option<Vec<u8>> {
        let mut table = self.table();
        let name = table.names.get(&hash)?.0.clone();
        table.insert(hash, name.clone(), Priority::Continued);
        Some(name.into())
    }

    /// Replaces a client's short cursor with the spelled one, if its name is known.
    pub fn lengthen(&self, cursor: &mut Bytes) {
        if let Some(Cursor::Short(hash)) = Cursor::parse(cursor)
            && let Some(name) = self.resume(hash)
        {
            *cursor = spell(&name);
        }
    }

    /// Replaces the spelled cursor in a reply to `SCAN` with the short one.
    pub fn shorten(&self, reply: &mut Reply) {
        if let Reply::Array(parts) = reply
            && let Some(Reply::Bulk(cursor)) = parts.first_mut()
            && let Some(Cursor::Spelled(name)) = Cursor::parse(cursor)
            && !name.is_empty()
        {
            *cursor = self.open(&name);
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn insert(&mut self, hash: u64, name: Box<[u8]>, priority: fn(u64) -> Priority) {
        self.uses += 1;
        let priority = priority(self.uses);
        if let Some((_, earlier)) = self.names.insert(hash, (name, priority)) {
            self.by_priority.remove(&earlier);
        }
        self.by_priority.insert(priority, hash);
        if self.names.len() > MAX_CURSORS
            && let Some((_, evicted)) = self.by_priority.pop_first()
        {
            self.names.remove(&evicted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_scans_displace_the_oldest_cursor_and_a_long_scan_displaces_none() {
        let cursors = Cursors::default();
        let is_known = |name: &[u8]| cursors.table().names.contains_key(&hash(name));
        cursors.open(b"slow");
        for page in 0..2 * MAX_CURSORS {
            let name = page.to_be_bytes();
            cursors.open(&name);
            assert_eq!(cursors.resume(hash(&name)).unwrap(), name);
        }
        assert!(is_known(b"slow"));
        for scan in 0..MAX_CURSORS {
            cursors.open(scan.to_string().as_bytes());
        }
        assert!(!is_known(b"slow") && is_known(b"0"));
        let table = cursors.table();
        assert_eq!([table.names.len(), table.by_priority.len()], [MAX_CURSORS; 2]);
    }
}
