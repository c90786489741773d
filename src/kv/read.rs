//! The answers to queries for keys.

use bytes::{BufMut, BytesMut};

use super::answer::{Answer, PAGE, VALUES};
use super::item::{self, Item, PageItem};
use super::lifetime::KeyEnd;
use super::lookup::{KeyState, Lookup};
use super::query::{MAX_ANSWER_BYTES, Query, Scan};
use super::store::Store;
use crate::model::Malformed;

/// Where a page of keys ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageEnd<'a> {
    /// How many keys the page has.
    pub keys: u32,
    /// Where the next page begins; `None` on the last page.
    pub cursor: Option<&'a [u8]>,
}

impl Store {
    /// Appends the answer to a [`Lookup`] or to a [`Query`] that isn't about sessions.
    pub(super) fn answer(&self, query: &[u8], out: &mut BytesMut) -> Result<(), Malformed> {
        if Lookup::is_kind_of(query) {
            self.answer_lookup(&Lookup::decode(query)?, out);
            return Ok(());
        }
        match Query::decode(query)? {
            Query::Get { keys } => self.answer_get(&keys, out),
            Query::Scan(scan) => drop(self.scan(&scan, out)),
            Query::Lifetime { key } => Answer::KeyEnd(self.key_end(key)).encode(out),
            other => unreachable!("{other:?} isn't for the machine"),
        }
        Ok(())
    }

    pub(super) fn key_end(&self, key: &[u8]) -> Option<KeyEnd<'_>> {
        self.get(key).map(|_| self.expirations.get(key))
    }

    fn answer_get(&self, keys: &[&[u8]], out: &mut BytesMut) {
        out.put_u8(VALUES);
        let count_at = out.len();
        out.put_u32_le(0);
        let mut count: u32 = 0;
        let mut bytes = 0;
        for key in keys {
            let item = self.get(key);
            bytes += item::value_bytes(item);
            if count > 0 && bytes > MAX_ANSWER_BYTES as usize {
                break;
            }
            item::put_value(item, out);
            count += 1;
        }
        out[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
    }

    fn answer_lookup(&self, lookup: &Lookup<'_>, out: &mut BytesMut) {
        let mut states = Vec::with_capacity(lookup.keys.len());
        let mut bytes = 0;
        for key in &lookup.keys {
            let state = self.get(key).map(|item| KeyState {
                version: item.version,
                mod_index: item.mod_index,
                end: self.expirations.get(key),
                length: item.value.len() as u32,
                value: lookup.with_values.then_some(item.value),
            });
            bytes += KeyState::encoded_bytes(state.as_ref());
            if !states.is_empty() && bytes > MAX_ANSWER_BYTES as usize {
                break;
            }
            states.push(state);
        }
        KeyState::encode_all(&states, out);
    }

    pub(super) fn scan(&self, scan: &Scan<'_>, out: &mut BytesMut) -> PageEnd<'_> {
        match scan.backward {
            false => put_page(scan, self.from(scan.prefix.max(scan.from)), out),
            true => put_page(scan, self.before(scan.end().as_deref()), out),
        }
    }

    /// The keys that a scan covers, in its order.
    #[cfg(feature = "redis")]
    pub(crate) fn scanned<'a>(
        &'a self,
        scan: &'a Scan<'_>,
    ) -> impl Iterator<Item = (&'a [u8], Item<'a>)> {
        let all: Box<dyn Iterator<Item = _>> = match scan.backward {
            false => Box::new(self.from(scan.prefix.max(scan.from))),
            true => Box::new(self.before(scan.end().as_deref())),
        };
        all.take_while(|(key, _)| scan.covers(key))
    }
}

/// Appends the page of these keys, which come in the order of the scan.
fn put_page<'a>(
    scan: &Scan<'_>,
    all: impl Iterator<Item = (&'a [u8], Item<'a>)>,
    out: &mut BytesMut,
) -> PageEnd<'a> {
    out.put_u8(PAGE);
    let budget = scan.max_bytes.min(MAX_ANSWER_BYTES) as usize;
    let (mut keys, mut bytes) = (0, 0);
    let mut last = None;
    for (key, item) in all.take_while(|(key, _)| scan.covers(key)) {
        let value = if scan.keys_only { None } else { Some(item.value) };
        let item = PageItem { key, value, version: item.version, mod_index: item.mod_index };
        bytes += item::page_item_bytes(item);
        if keys == scan.limit || (keys > 0 && bytes > budget) {
            let cursor = if scan.backward { last } else { Some(key) };
            item::put_page_end(cursor, out);
            return PageEnd { keys, cursor };
        }
        item::put_page_item(item, out);
        last = Some(key);
        keys += 1;
    }
    item::put_page_end(None, out);
    PageEnd { keys, cursor: None }
}
