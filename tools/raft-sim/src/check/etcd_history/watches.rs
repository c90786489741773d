//! Checks the watch responses that etcd clients receive against the changes in a replay of the log.
//!
//! A watch's *position* is the first revision that it still needs. Each response advances the
//! position, and must contain exactly the changes between the old position and the new one. Clients
//! resume at their position, so across all its streams and gates, a watch sees every change once
//! and in order until it receives "compacted".

use raft_commands::etcd::messages::{Event, EventType};
use raft_gate::simulation::watch::{Filter, WatchCreateRequest, WatchResponse};

use super::{check_equal, event_revision, revision_and_key};
use crate::check::etcd_model::is_in_range;

/// A watch response (events, a progress notification or "compacted"), and the watch that received
/// it.
#[derive(Clone, Debug)]
pub(crate) struct WatchDelivery {
    /// The watch before the response. Its `start_revision` is the first revision that it still needs.
    pub(crate) watch: WatchCreateRequest,
    pub(crate) response: WatchResponse,
}

impl WatchDelivery {
    /// Returns the revision after which the client resumes: the last event's, or the header's if
    /// there are no events.
    pub(crate) fn last_revision(&self) -> i64 {
        match self.response.events.last() {
            Some(event) => event_revision(event),
            None => self.response.header.as_ref().map_or(0, |header| header.revision),
        }
    }

    /// Checks the response. `events_by_revision[r]` has all changes of revision `r`, ordered by
    /// key, for each revision up to that of the response's header.
    pub(super) fn check(&self, events_by_revision: &[Vec<Event>]) -> Result<(), String> {
        let WatchCreateRequest { key, range_end, start_revision: position, .. } = &self.watch;
        let subject = format!("a watch of {key:?} to {range_end:?} that needs revision {position}");
        let compact_revision = self.response.compact_revision;
        // A node may drop any revision, so "compacted" is valid whenever the watch's position is
        // before `compact_revision`.
        if compact_revision > *position {
            return Ok(());
        }
        if compact_revision != 0 {
            return Err(format!(
                "{subject} was cancelled as compacted, although the history starts at \
                 {compact_revision}"
            ));
        }

        let last_revision = self.last_revision();
        let kind = if self.response.events.is_empty() { "progress" } else { "events" };
        let description = format!("{subject} received {kind} through {last_revision}");
        let Some(entries) =
            events_by_revision.get(*position as usize..(last_revision + 1) as usize)
        else {
            return Err(format!("{description}, which is before its position or after the header"));
        };
        if !self.response.events.is_sorted_by_key(event_revision) {
            return Err(format!("{description}, out of order"));
        }
        // The events of one revision may come in any order.
        let mut events = self.response.events.clone();
        events.sort_by_key(revision_and_key);
        let mut expected = entries.iter().flatten().filter(|change| self.matches_watch(change));
        for event in events {
            // A missing previous value is accepted here. The check of the gate's polls detects
            // previous values that are wrongly missing.
            let expects_prev_kv = self.watch.prev_kv && event.prev_kv.is_some();
            let change = expected.next().cloned().map(|change| Event {
                prev_kv: change.prev_kv.filter(|_| expects_prev_kv),
                ..change
            });
            check_equal(&format!("{description}: an event"), &Some(event), &change)?;
        }
        check_equal(&format!("{description}: the next event"), &None, &expected.next())
    }

    /// Whether the watch must report this change: the key is watched, and no filter excludes the
    /// event type.
    fn matches_watch(&self, change: &Event) -> bool {
        let excluding_filter = match change.r#type() {
            EventType::Put => Filter::Noput,
            EventType::Delete => Filter::Nodelete,
        };
        let (_, key) = revision_and_key(change);
        is_in_range(&key, &self.watch.key, &self.watch.range_end)
            && !self.watch.filters().any(|filter| filter == excluding_filter)
    }
}

#[cfg(test)]
mod tests {
    use raft_commands::etcd::messages::{KeyValue, ResponseHeader};

    use super::*;

    fn put_event(mod_revision: i64) -> Event {
        let kv = KeyValue { key: "z".into(), mod_revision, ..KeyValue::default() };
        Event { kv: Some(kv), ..Event::default() }
    }

    /// Checks a response to a watch at position 2, whose key changed at revisions 1, 3 and 4.
    fn check_response(response: WatchResponse) -> Result<(), String> {
        let events_by_revision =
            [vec![], vec![put_event(1)], vec![], vec![put_event(3)], vec![put_event(4)]];
        let watch = WatchCreateRequest { key: "z".into(), start_revision: 2, ..Default::default() };
        WatchDelivery { watch, response }.check(&events_by_revision)
    }

    #[test]
    fn events_must_be_complete_unique_and_ordered() {
        let passes = |revisions: &[i64]| {
            let events = revisions.iter().copied().map(put_event).collect();
            check_response(WatchResponse { events, ..Default::default() }).is_ok()
        };
        assert!(passes(&[3]) && passes(&[3, 4]));
        for invalid in [&[4][..], &[1], &[1, 3], &[3, 3], &[4, 3], &[3, 4, 5]] {
            assert!(!passes(invalid), "{invalid:?}");
        }
    }

    #[test]
    fn progress_neither_regresses_nor_skips_an_event() {
        let passes = |revision| {
            let header = Some(ResponseHeader { revision, ..Default::default() });
            check_response(WatchResponse { header, ..Default::default() }).is_ok()
        };
        assert_eq!([0, 1, 2, 3].map(passes), [false, true, true, false]);
    }

    #[test]
    fn watch_is_compacted_only_if_it_needs_an_earlier_revision() {
        let passes = |compact_revision| {
            check_response(WatchResponse { compact_revision, ..Default::default() }).is_ok()
        };
        assert_eq!([2, 3].map(passes), [false, true]);
    }
}
