//! Evaluates an [`Inspection`], a query over several key ranges and sessions, one response page at
//! a time.
//!
//! A page is a header followed by *parts*: keys, sessions, and a marker at the end of each range.
//! If a range query has `is_counted`, the keys beyond its limits are still counted, but not
//! returned.

use bytes::BytesMut;

use super::inspection::{
    InspectedKey, InspectedPage, InspectedPart, InspectedSession, Inspection, RangeQuery,
};
use super::item::StoredItem;
use super::state::State;

/// The maximum number of keys that one page visits without returning them.
const MAX_SKIPPED_KEYS_PER_PAGE: usize = 16_384;

/// Where the next page of the response to an [`Inspection`] starts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InspectionPosition {
    /// The number of ranges and sessions that are complete.
    completed_count: usize,
    /// Where to resume in the current range or session. All smaller keys have been returned or
    /// counted.
    next_key: Vec<u8>,
    /// The number of keys returned from the current range.
    returned_keys: u64,
    /// The total size of those keys and their returned values.
    returned_bytes: u64,
    /// The number of keys counted in the current range, including the returned ones.
    counted_keys: u64,
}

/// The result of writing one page of the response to an [`Inspection`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InspectionProgress {
    /// Whether this was the last page.
    pub is_last: bool,
    /// The number of keys that were visited but not returned.
    pub counted: usize,
}

/// Writes one response page and enforces its limits.
struct PageWriter<'a> {
    out: &'a mut BytesMut,
    /// The length of `out` before the first part.
    parts_start: usize,
    /// The length up to which `out` may grow.
    max_len: usize,
    /// The number of keys that were visited but not returned.
    skipped_keys: usize,
}

impl State {
    /// Appends the next page of the response to `inspection` to `out`, starting at `position`. The
    /// page is at most `max_bytes` long, unless it consists of a single key that is larger.
    pub fn inspect(
        &self,
        inspection: &Inspection<'_>,
        position: &mut InspectionPosition,
        max_bytes: usize,
        out: &mut BytesMut,
    ) -> InspectionProgress {
        let max_len = out.len() + max_bytes;
        // A page without parts is just the header. The parts are appended below.
        InspectedPage {
            id: self.applied,
            log_time: self.log_time,
            session_timeout: self.settings.session_timeout,
            parts: Vec::new(),
        }
        .encode(out);
        let mut page = PageWriter { parts_start: out.len(), max_len, skipped_keys: 0, out };
        let is_last = loop {
            // The ranges come first, and then the sessions.
            let session_index = position.completed_count.checked_sub(inspection.ranges.len());
            let is_finished = match session_index {
                None => {
                    let range = &inspection.ranges[position.completed_count];
                    self.inspect_range(range, position, &mut page)
                }
                Some(index) => match inspection.sessions.get(index) {
                    Some(name) => self.inspect_session(name, position, &mut page),
                    None => break true,
                },
            };
            if !is_finished {
                break false;
            }
            let completed_count = position.completed_count + 1;
            *position = InspectionPosition { completed_count, ..InspectionPosition::default() };
        };
        InspectionProgress { is_last, counted: page.skipped_keys }
    }

    /// Writes and counts the keys of a range, starting at `position`, until the page is full.
    /// Returns whether the range is complete.
    fn inspect_range(
        &self,
        query: &RangeQuery<'_>,
        position: &mut InspectionPosition,
        page: &mut PageWriter<'_>,
    ) -> bool {
        let resume_key = std::mem::take(&mut position.next_key);
        let keys = self.live_view().iter_stored(query.from.max(&resume_key[..]));
        let mut keys = keys.take_while(|(key, _)| query.to.is_empty() || *key < query.to);
        let mut last_key = None;
        let is_finished = loop {
            let Some((key, stored)) = keys.next() else {
                break page.try_append(&position.range_end(false));
            };
            let Some(stored) = stored else {
                // The key has expired, but hasn't been deleted yet.
                if !page.try_skip_key() {
                    break false;
                }
                last_key = Some(key);
                continue;
            };
            let value_bytes = if query.keys_only { 0 } else { stored.item.value.len() };
            let returned_bytes = position.returned_bytes + (key.len() + value_bytes) as u64;
            let should_return = position.can_return_key(query, returned_bytes);
            let fits = if should_return {
                page.try_append(&InspectedPart::Key(self.inspected_key(key, stored, query)))
            } else if query.is_counted {
                page.try_skip_key()
            } else {
                break page.try_append(&position.range_end(true));
            };
            if !fits {
                break false;
            }
            position.counted_keys += 1;
            if should_return {
                (position.returned_keys, position.returned_bytes) =
                    (position.returned_keys + 1, returned_bytes);
            }
            last_key = Some(key);
        };
        if !is_finished {
            // Appending a zero byte gives the smallest key after `key`.
            position.next_key = last_key.map_or(resume_key, |key| [key, &[0]].concat());
        }
        is_finished
    }

    fn inspected_key<'a>(
        &'a self,
        key: &'a [u8],
        stored: StoredItem<'a>,
        query: &RangeQuery<'_>,
    ) -> InspectedKey<'a> {
        let StoredItem { item, create_index } = stored;
        InspectedKey {
            key,
            version: item.version,
            created: create_index,
            mod_index: item.mod_index,
            end: self.machine.expiry_index.get(key),
            length: item.value.len() as u32,
            value: (!query.keys_only).then_some(item.value),
        }
    }

    /// Writes the keys of a session, starting at `position`, and then the session itself. Returns
    /// false if the page fills up first.
    fn inspect_session(
        &self,
        name: &[u8],
        position: &mut InspectionPosition,
        page: &mut PageWriter<'_>,
    ) -> bool {
        while let Some(key) = self.next_session_key(name, &position.next_key) {
            if !page.try_append(&InspectedPart::SessionKey(key)) {
                return false;
            }
            position.next_key = [key, &[0]].concat();
        }
        let open_session = self.session(name).filter(|session| !session.is_closed());
        page.try_append(&InspectedPart::Session(open_session.map(|session| {
            let timeout = self.effective_timeout(name, &session);
            let expires_at = session.active_at + timeout;
            InspectedSession { opened_at: session.opened_at, timeout, expires_at }
        })))
    }
}

impl InspectionPosition {
    /// Whether the query's limits allow returning one more key, which would bring the returned size
    /// to `total_bytes`.
    fn can_return_key(&self, query: &RangeQuery<'_>, total_bytes: u64) -> bool {
        let is_within = |value, limit| limit == u32::MAX || value <= u64::from(limit);
        // Once a key has been omitted, all later keys are omitted too.
        self.returned_keys == self.counted_keys
            && is_within(self.returned_keys + 1, query.limit)
            && (self.returned_keys == 0 || is_within(total_bytes, query.max_bytes))
    }

    /// The end marker for the current range.
    const fn range_end(&self, has_more: bool) -> InspectedPart<'static> {
        let has_more = has_more || self.counted_keys > self.returned_keys;
        InspectedPart::RangeEnd { has_more, keys: self.counted_keys }
    }
}

impl PageWriter<'_> {
    /// Appends a part if it fits, and returns whether it did. The first part always fits.
    fn try_append(&mut self, part: &InspectedPart<'_>) -> bool {
        let old_len = self.out.len();
        part.encode(self.out);
        let fits = old_len == self.parts_start || self.out.len() <= self.max_len;
        if !fits {
            self.out.truncate(old_len);
        }
        fits
    }

    /// Accounts for a key that is visited but not returned. Returns false if the page has reached
    /// its limit.
    fn try_skip_key(&mut self) -> bool {
        let fits = self.skipped_keys < MAX_SKIPPED_KEYS_PER_PAGE;
        self.skipped_keys += usize::from(fits);
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u32_max_disables_range_limits() {
        let max = u64::from(u32::MAX);
        let position = InspectionPosition {
            returned_keys: max,
            counted_keys: max,
            ..InspectionPosition::default()
        };
        let unlimited = RangeQuery::new(b"", b"");
        assert!(position.can_return_key(&unlimited, max + 1));
        assert!(!position.can_return_key(&RangeQuery { limit: u32::MAX - 1, ..unlimited }, 1));
        assert!(
            !position.can_return_key(&RangeQuery { max_bytes: u32::MAX - 1, ..unlimited }, max)
        );
    }
}
