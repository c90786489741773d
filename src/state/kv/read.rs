//! Encodes the answers to the store's own queries: gets, look-ups and scans.
//!
//! They read through [`Living`], so they leave out *hidden* keys, which have expired but are still stored. An answer
//! has a bounded size: a get or a look-up may answer only its first keys, and a scan answers one *page* of keys, with
//! a cursor for the next one.

use bytes::{BufMut, BytesMut};
use raft_model::Malformed;

use super::answer::{Answer, PAGE, VALUES};
use super::item::{self, Item, PageItem};
use super::lifetime::KeyEnd;
use super::living::{FEW_HIDDEN, Living};
use super::lookup::{KeyState, Lookup};
use super::query::{MAX_ANSWER_BYTES, Query, Scan};

/// Where a page of keys ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageEnd<'a> {
    /// How many keys the page has.
    pub keys: u32,
    /// Where the next page begins; `None` on the last page.
    pub cursor: Option<&'a [u8]>,
}

/// Whether a scan may end a page early although it has met only hidden keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EmptyPage {
    /// The client continues after an empty page.
    Allowed,
    /// The client needs at least one key to continue.
    Forbidden,
}

impl<'a> Living<'a> {
    /// Appends the answer to a [`Lookup`] or to a [`Query`] that isn't about sessions.
    pub(super) fn answer(self, query: &[u8], out: &mut BytesMut) -> Result<(), Malformed> {
        if Lookup::is_kind_of(query) {
            self.answer_lookup(&Lookup::decode(query)?, out);
            return Ok(());
        }
        match Query::decode(query)? {
            Query::Get { keys } => self.answer_get(&keys, out),
            Query::Scan(scan) => {
                self.scan(&scan, EmptyPage::Forbidden, out);
            }
            Query::Lifetime { key } => Answer::KeyEnd(self.key_end(key)).encode(out),
            other => unreachable!("{other:?} isn't for the machine"),
        }
        Ok(())
    }

    /// When a key expires. `None` if it is absent or hidden.
    pub(super) fn key_end(self, key: &[u8]) -> Option<KeyEnd<'a>> {
        self.get(key).map(|_| self.store.end_of(key))
    }

    fn answer_get(self, keys: &[&[u8]], out: &mut BytesMut) {
        out.put_u8(VALUES);
        // A placeholder for the number of values, which is known only at the end.
        let count_at = out.len();
        out.put_u32_le(0);
        let mut count: u32 = 0;
        let mut bytes = 0;
        for key in keys {
            let item = self.get(key);
            bytes += item::value_bytes(item);
            // The first value is always included, so that the client makes progress.
            if count > 0 && bytes > MAX_ANSWER_BYTES as usize {
                break;
            }
            item::put_value(item, out);
            count += 1;
        }
        out[count_at..count_at + size_of::<u32>()].copy_from_slice(&count.to_le_bytes());
    }

    fn answer_lookup(self, lookup: &Lookup<'_>, out: &mut BytesMut) {
        let mut states = Vec::with_capacity(lookup.keys.len());
        let mut bytes = 0;
        for key in &lookup.keys {
            let state = self.get(key).map(|item| KeyState {
                version: item.version,
                mod_index: item.mod_index,
                end: self.store.end_of(key),
                length: item.value.len() as u32,
                value: lookup.with_values.then_some(item.value),
            });
            bytes += KeyState::encoded_bytes(state.as_ref());
            // The first key is always included, so that the client makes progress.
            if !states.is_empty() && bytes > MAX_ANSWER_BYTES as usize {
                break;
            }
            states.push(state);
        }
        KeyState::encode_all(&states, out);
    }

    /// Appends one page of a scan. To bound the work, the page ends early after [`FEW_HIDDEN`] hidden keys.
    pub fn scan(self, scan: &Scan<'_>, empty_page: EmptyPage, out: &mut BytesMut) -> PageEnd<'a> {
        match scan.backward {
            false => put_page(scan, self.from(scan.prefix.max(scan.from)), empty_page, out),
            true => put_page(scan, self.before(scan.end().as_deref()), empty_page, out),
        }
    }

    /// The keys that a scan covers, in its order, with `None` for those that are hidden.
    pub fn scanned(self, scan: &'a Scan<'_>) -> impl Iterator<Item = (&'a [u8], Option<Item<'a>>)> {
        let all: Box<dyn Iterator<Item = _>> = match scan.backward {
            false => Box::new(self.from(scan.prefix.max(scan.from))),
            true => Box::new(self.before(scan.end().as_deref())),
        };
        all.take_while(|(key, _)| scan.covers(key))
    }
}

/// Appends the page of these keys, which come in the order of the scan. A hidden key comes with `None`.
fn put_page<'a>(
    scan: &Scan<'_>,
    all: impl Iterator<Item = (&'a [u8], Option<Item<'a>>)>,
    empty_page: EmptyPage,
    out: &mut BytesMut,
) -> PageEnd<'a> {
    out.put_u8(PAGE);
    let budget = scan.max_bytes.min(MAX_ANSWER_BYTES) as usize;
    // The page has `keys` keys so far. It has passed `hidden` hidden ones, and `last` is the last of either kind.
    let mut keys = 0;
    let mut bytes = 0;
    let mut hidden = 0;
    let mut last = None;
    for (key, item) in all.take_while(|(key, _)| scan.covers(key)) {
        let item = item.map(|Item { value, version, mod_index }| PageItem {
            key,
            value: (!scan.keys_only).then_some(value),
            version,
            mod_index,
        });
        bytes += item.map_or(0, item::page_item_bytes);
        // If the page is full, this key is left for the next one. The first key may exceed the budget, so that the
        // client makes progress.
        let is_full = match item {
            Some(_) => keys == scan.limit || (keys > 0 && bytes > budget),
            None => hidden >= FEW_HIDDEN && (keys > 0 || empty_page == EmptyPage::Allowed),
        };
        if is_full {
            // A forward scan continues at its cursor, and a backward scan before it.
            let cursor = if scan.backward { last } else { Some(key) };
            item::put_page_end(cursor, out);
            return PageEnd { keys, cursor };
        }
        match item {
            Some(item) => {
                item::put_page_item(item, out);
                keys += 1;
            }
            None => hidden += 1,
        }
        last = Some(key);
    }
    item::put_page_end(None, out);
    PageEnd { keys, cursor: None }
}
