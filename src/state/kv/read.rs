//! The read path: evaluates gets, lookups and scans, and encodes their responses.
//!
//! Queries read through a [`LiveView`], so they omit hidden keys. Responses are bounded in size: a
//! get or a lookup may cover only its leading keys, and a scan returns one *page* of keys with a
//! cursor for the next page.

use bytes::{BufMut, BytesMut};
use raft_model::DecodeError;

use super::expiry::Expiry;
use super::item::{self, Item, PageItem};
use super::live_view::{HIDDEN_SKIP_LIMIT, LiveView};
use super::lookup::{KeyState, Lookup};
use super::query::{MAX_RESPONSE_BYTES, Query, Scan};
use super::response::{PAGE_TAG, Response, VALUES_TAG};

/// Where a page of keys ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageEnd<'a> {
    /// The number of keys in the page.
    pub keys: u32,
    /// Where the next page starts; `None` on the last page.
    pub cursor: Option<&'a [u8]>,
}

/// Whether a scan that has found only hidden keys so far may stop early and return an empty page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EmptyPagePolicy {
    /// The client continues after an empty page.
    Allowed,
    /// The client needs at least one key to continue.
    Forbidden,
}

impl<'a> LiveView<'a> {
    /// Appends the response to a [`Lookup`], or to a [`Query`] other than a session query.
    pub(super) fn handle_query(self, query: &[u8], out: &mut BytesMut) -> Result<(), DecodeError> {
        if Lookup::matches_tag(query) {
            self.handle_lookup(&Lookup::decode(query)?, out);
            return Ok(());
        }
        match Query::decode(query)? {
            Query::Get { keys } => self.handle_get(&keys, out),
            Query::Scan(scan) => {
                self.scan(&scan, EmptyPagePolicy::Forbidden, out);
            }
            Query::Lifetime { key } => Response::KeyEnd(self.expiry(key)).encode(out),
            other => unreachable!("{other:?} is handled by the session layer, not the store"),
        }
        Ok(())
    }

    /// The expiry of `key`, or `None` if the key is absent or hidden.
    pub(super) fn expiry(self, key: &[u8]) -> Option<Expiry<'a>> {
        self.get(key).map(|_| self.store.expiry(key))
    }

    fn handle_get(self, keys: &[&[u8]], out: &mut BytesMut) {
        out.put_u8(VALUES_TAG);
        // A placeholder for the number of values, which is known only at the end.
        let count_offset = out.len();
        out.put_u32_le(0);
        let mut value_count: u32 = 0;
        let mut total_bytes = 0;
        for key in keys {
            let item = self.get(key);
            total_bytes += item::encoded_value_len(item);
            // The first value is always included, so that the client makes progress.
            if value_count > 0 && total_bytes > MAX_RESPONSE_BYTES as usize {
                break;
            }
            item::put_value(item, out);
            value_count += 1;
        }
        out[count_offset..count_offset + size_of::<u32>()]
            .copy_from_slice(&value_count.to_le_bytes());
    }

    fn handle_lookup(self, lookup: &Lookup<'_>, out: &mut BytesMut) {
        let mut states = Vec::with_capacity(lookup.keys.len());
        let mut total_bytes = 0;
        for key in &lookup.keys {
            let state = self.get(key).map(|item| KeyState {
                version: item.version,
                mod_index: item.mod_index,
                end: self.store.expiry(key),
                length: item.value.len() as u32,
                value: lookup.with_values.then_some(item.value),
            });
            total_bytes += KeyState::encoded_len(state.as_ref());
            // The first key is always included, so that the client makes progress.
            if !states.is_empty() && total_bytes > MAX_RESPONSE_BYTES as usize {
                break;
            }
            states.push(state);
        }
        KeyState::encode_all(&states, out);
    }

    /// Appends one page of a scan. To bound the work, the page ends early after [`HIDDEN_SKIP_LIMIT`] hidden keys.
    pub fn scan(
        self,
        scan: &Scan<'_>,
        empty_page_policy: EmptyPagePolicy,
        out: &mut BytesMut,
    ) -> PageEnd<'a> {
        if scan.backward {
            put_page(scan, self.iter_before(scan.upper_bound().as_deref()), empty_page_policy, out)
        } else {
            put_page(scan, self.iter_from(scan.prefix.max(scan.from)), empty_page_policy, out)
        }
    }

    /// Iterates over the keys that a scan covers, in scan order. Hidden keys are yielded with
    /// `None`.
    pub fn scan_iter(
        self,
        scan: &'a Scan<'_>,
    ) -> impl Iterator<Item = (&'a [u8], Option<Item<'a>>)> {
        let items: Box<dyn Iterator<Item = _>> = if scan.backward {
            Box::new(self.iter_before(scan.upper_bound().as_deref()))
        } else {
            Box::new(self.iter_from(scan.prefix.max(scan.from)))
        };
        items.take_while(|(key, _)| scan.covers(key))
    }
}

/// Appends one page taken from `items`, which yields keys in scan order, with `None` for hidden
/// keys.
fn put_page<'a>(
    scan: &Scan<'_>,
    items: impl Iterator<Item = (&'a [u8], Option<Item<'a>>)>,
    empty_page_policy: EmptyPagePolicy,
    out: &mut BytesMut,
) -> PageEnd<'a> {
    out.put_u8(PAGE_TAG);
    let max_bytes = scan.max_bytes.min(MAX_RESPONSE_BYTES) as usize;
    let mut key_count = 0;
    let mut total_bytes = 0;
    let mut hidden_count = 0;
    let mut last_visited = None;
    for (key, item) in items.take_while(|(key, _)| scan.covers(key)) {
        let item = item.map(|Item { value, version, mod_index }| PageItem {
            key,
            value: (!scan.keys_only).then_some(value),
            version,
            mod_index,
        });
        total_bytes += item.map_or(0, item::encoded_page_item_len);
        // If the page is full, this key is left for the next one. The first key may exceed
        // `max_bytes`, so that the client makes progress.
        let is_full = match item {
            Some(_) => key_count == scan.limit || (key_count > 0 && total_bytes > max_bytes),
            None => {
                hidden_count >= HIDDEN_SKIP_LIMIT
                    && (key_count > 0 || empty_page_policy == EmptyPagePolicy::Allowed)
            }
        };
        if is_full {
            // A forward scan continues at its cursor, and a backward scan before it.
            let cursor = if scan.backward { last_visited } else { Some(key) };
            item::put_page_end(cursor, out);
            return PageEnd { keys: key_count, cursor };
        }
        match item {
            Some(item) => {
                item::put_page_item(item, out);
                key_count += 1;
            }
            None => hidden_count += 1,
        }
        last_visited = Some(key);
    }
    item::put_page_end(None, out);
    PageEnd { keys: key_count, cursor: None }
}
