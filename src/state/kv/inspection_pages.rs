//! Answering an [`Inspection`], page by page.

use bytes::BytesMut;

use super::inspection::{
    InspectedKey, InspectedPage, InspectedPart, InspectedSession, Inspection, RangeQuery,
};
use super::item::StoredItem;
use super::state::State;

/// The most keys that one page counts without telling them.
const MAX_SKIPPED_PER_PAGE: usize = 16_384;

/// Where the next page of the answer to an [`Inspection`] begins.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InspectionPosition {
    /// How many ranges and sessions are finished.
    completed: usize,
    /// All keys below this one were listed or counted, of the range or session that is next.
    next_key: Vec<u8>,
    /// How many keys of a range were listed and how many bytes they have, and how many were counted,
    /// with those that were listed.
    returned_keys: u64,
    returned_bytes: u64,
    counted_keys: u64,
}

/// What a page of the answer to an [`Inspection`] was.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InspectionProgress {
    /// Whether it was the last one.
    pub is_last: bool,
    /// How many keys were counted without telling them.
    pub counted: usize,
}

/// A page of the answer that is being written.
struct PageWriter<'a> {
    out: &'a mut BytesMut,
    /// How long `out` is with no parts, and how long it may become.
    parts_start: usize,
    max_len: usize,
    /// How many keys were counted without telling them.
    skipped_keys: usize,
}

impl State {
    /// Appends the next page of the answer to `inspection`, which begins at `position`. The page has
    /// at most `max_bytes` bytes, unless it tells a single key that is longer.
    pub fn inspect(
        &self,
        inspection: &Inspection<'_>,
        position: &mut InspectionPosition,
        max_bytes: usize,
        out: &mut BytesMut,
    ) -> InspectionProgress {
        let max_len = out.len() + max_bytes;
        InspectedPage {
            id: self.applied,
            log_time: self.log_time,
            session_timeout: self.settings.session_timeout,
            parts: Vec::new(),
        }
        .encode(out);
        let mut page = PageWriter { parts_start: out.len(), max_len, skipped_keys: 0, out };
        let is_last = loop {
            let session_index = position.completed.checked_sub(inspection.ranges.len());
            let is_finished = match session_index {
                None => {
                    let range = &inspection.ranges[position.completed];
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
            let completed = position.completed + 1;
            *position = InspectionPosition { completed, ..InspectionPosition::default() };
        };
        InspectionProgress { is_last, counted: page.skipped_keys }
    }

    /// Tells and counts the keys of a range from the position on, as many as the page has room for.
    /// Returns whether the range is finished.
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
                if !page.try_skip_key() {
                    break false;
                }
                last_key = Some(key);
                continue;
            };
            let value_bytes = if query.keys_only { 0 } else { stored.item.value.len() };
            let returned_bytes = position.returned_bytes + (key.len() + value_bytes) as u64;
            let is_returned = position.can_return_key(query, returned_bytes);
            let fits = match is_returned {
                true => {
                    page.try_append(&InspectedPart::Key(self.inspected_key(key, stored, query)))
                }
                false if query.is_counted => page.try_skip_key(),
                false => break page.try_append(&position.range_end(true)),
            };
            if !fits {
                break false;
            }
            position.counted_keys += 1;
            if is_returned {
                (position.returned_keys, position.returned_bytes) =
                    (position.returned_keys + 1, returned_bytes);
            }
            last_key = Some(key);
        };
        if !is_finished {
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

    /// Tells the keys of a session from the position on, as many as the page has room for, and then
    /// the session. Returns whether all of that was told.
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
    /// Whether another key is listed. With it, the keys that were listed have this many bytes.
    fn can_return_key(&self, query: &RangeQuery<'_>, total_bytes: u64) -> bool {
        let is_within = |value, limit| limit == u32::MAX || value <= u64::from(limit);
        self.returned_keys == self.counted_keys
            && is_within(self.returned_keys + 1, query.limit)
            && (self.returned_keys == 0 || is_within(total_bytes, query.max_bytes))
    }

    const fn range_end(&self, has_more: bool) -> InspectedPart<'static> {
        let has_more = has_more || self.counted_keys > self.returned_keys;
        InspectedPart::RangeEnd { has_more, keys: self.counted_keys }
    }
}

impl PageWriter<'_> {
    /// Appends a part, and returns whether there is room for it.
    fn try_append(&mut self, part: &InspectedPart<'_>) -> bool {
        let old_len = self.out.len();
        part.encode(self.out);
        let fits = old_len == self.parts_start || self.out.len() <= self.max_len;
        if !fits {
            self.out.truncate(old_len);
        }
        fits
    }

    /// Counts a key that isn't told, and returns whether this page may count it.
    fn try_skip_key(&mut self) -> bool {
        let fits = self.skipped_keys < MAX_SKIPPED_PER_PAGE;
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
