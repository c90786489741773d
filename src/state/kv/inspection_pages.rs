//! Answering an [`Inspection`], page by page.

use bytes::BytesMut;

use super::inspection::{
    InspectedKey, InspectedPage, InspectedPart, InspectedSession, Inspection, RangeQuery,
};
use super::item::Stored;
use super::state::State;

/// The most keys that one page counts without telling them.
const MAX_COUNTED: usize = 16_384;

/// Where the next page of the answer to an [`Inspection`] begins.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InspectionPosition {
    /// How many ranges and sessions are finished.
    finished: usize,
    /// All keys below this one were listed or counted, of the range or session that is next.
    next: Vec<u8>,
    /// How many keys of a range were listed and how many bytes they have, and how many were counted,
    /// with those that were listed.
    listed: u64,
    bytes: u64,
    counted: u64,
}

/// What a page of the answer to an [`Inspection`] was.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InspectionPage {
    /// Whether it was the last one.
    pub is_last: bool,
    /// How many keys were counted without telling them.
    pub counted: usize,
}

/// A page of the answer that is being written.
struct Page<'a> {
    out: &'a mut BytesMut,
    /// How long `out` is with no parts, and how long it may become.
    start: usize,
    end: usize,
    /// How many keys were counted without telling them.
    counted: usize,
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
    ) -> InspectionPage {
        let end = out.len() + max_bytes;
        InspectedPage {
            id: self.applied,
            log_time: self.log_time,
            session_timeout: self.settings.session_timeout,
            parts: Vec::new(),
        }
        .encode(out);
        let mut page = Page { start: out.len(), end, counted: 0, out };
        let is_last = loop {
            let session = position.finished.checked_sub(inspection.ranges.len());
            let is_finished = match session {
                None => {
                    let range = &inspection.ranges[position.finished];
                    self.inspect_range(range, position, &mut page)
                }
                Some(number) => match inspection.sessions.get(number) {
                    Some(name) => self.inspect_session(name, position, &mut page),
                    None => break true,
                },
            };
            if !is_finished {
                break false;
            }
            let finished = position.finished + 1;
            *position = InspectionPosition { finished, ..InspectionPosition::default() };
        };
        InspectionPage { is_last, counted: page.counted }
    }

    /// Tells and counts the keys of a range from the position on, as many as the page has room for.
    /// Returns whether the range is finished.
    fn inspect_range(
        &self,
        query: &RangeQuery<'_>,
        position: &mut InspectionPosition,
        page: &mut Page<'_>,
    ) -> bool {
        let next = std::mem::take(&mut position.next);
        let keys = self.living().stored(query.from.max(&next[..]));
        let mut keys = keys.take_while(|(key, _)| query.to.is_empty() || *key < query.to);
        let mut last = None;
        let is_finished = loop {
            let Some((key, stored)) = keys.next() else {
                break page.put(&position.range_end(false));
            };
            let Some(stored) = stored else {
                if !page.count() {
                    break false;
                }
                last = Some(key);
                continue;
            };
            let value_bytes = if query.keys_only { 0 } else { stored.item.value.len() };
            let bytes = position.bytes + (key.len() + value_bytes) as u64;
            let is_listed = position.lists_another(query, bytes);
            let has_room = match is_listed {
                true => page.put(&InspectedPart::Key(self.inspected_key(key, stored, query))),
                false if query.is_counted => page.count(),
                false => break page.put(&position.range_end(true)),
            };
            if !has_room {
                break false;
            }
            position.counted += 1;
            if is_listed {
                (position.listed, position.bytes) = (position.listed + 1, bytes);
            }
            last = Some(key);
        };
        if !is_finished {
            position.next = last.map_or(next, |key| [key, &[0]].concat());
        }
        is_finished
    }

    fn inspected_key<'a>(
        &'a self,
        key: &'a [u8],
        stored: Stored<'a>,
        query: &RangeQuery<'_>,
    ) -> InspectedKey<'a> {
        let Stored { item, created } = stored;
        InspectedKey {
            key,
            version: item.version,
            created,
            mod_index: item.mod_index,
            end: self.machine.expirations.get(key),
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
        page: &mut Page<'_>,
    ) -> bool {
        while let Some(key) = self.key_of_session(name, &position.next) {
            if !page.put(&InspectedPart::SessionKey(key)) {
                return false;
            }
            position.next = [key, &[0]].concat();
        }
        let open = self.session(name).filter(|session| !session.is_closed());
        page.put(&InspectedPart::Session(open.map(|session| {
            let timeout = self.timeout_of(name, &session);
            let expires_at = session.active_at + timeout;
            InspectedSession { opened_at: session.opened_at, timeout, expires_at }
        })))
    }
}

impl InspectionPosition {
    /// Whether another key is listed. With it, the keys that were listed have this many bytes.
    fn lists_another(&self, query: &RangeQuery<'_>, bytes: u64) -> bool {
        let is_within = |number, most| most == u32::MAX || number <= u64::from(most);
        self.listed == self.counted
            && is_within(self.listed + 1, query.limit)
            && (self.listed == 0 || is_within(bytes, query.max_bytes))
    }

    const fn range_end(&self, has_more: bool) -> InspectedPart<'static> {
        let has_more = has_more || self.counted > self.listed;
        InspectedPart::RangeEnd { has_more, keys: self.counted }
    }
}

impl Page<'_> {
    /// Appends a part, and returns whether there is room for it.
    fn put(&mut self, part: &InspectedPart<'_>) -> bool {
        let before = self.out.len();
        part.encode(self.out);
        let has_room = before == self.start || self.out.len() <= self.end;
        if !has_room {
            self.out.truncate(before);
        }
        has_room
    }

    /// Counts a key that isn't told, and returns whether this page may count it.
    fn count(&mut self) -> bool {
        let has_room = self.counted < MAX_COUNTED;
        self.counted += usize::from(has_room);
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_without_limits_is_told_to_its_end() {
        let most = u64::from(u32::MAX);
        let position =
            InspectionPosition { listed: most, counted: most, ..InspectionPosition::default() };
        let all = RangeQuery::new(b"", b"");
        assert!(position.lists_another(&all, most + 1));
        assert!(!position.lists_another(&RangeQuery { limit: u32::MAX - 1, ..all }, 1));
        assert!(!position.lists_another(&RangeQuery { max_bytes: u32::MAX - 1, ..all }, most));
    }
}
