//! Checks the responses to the watches of etcd's clients, against the changes in a replay of the log.
//!
//! A watch's *position* is the first revision that it still needs. Each response moves it on, and must have
//! exactly the changes between the old position and the new one. Clients resume at their position, so over all
//! its streams and gates a watch sees every change once and in order, until it is told "compacted".

use raft_commands::etcd::messages::{Event, EventType};
use raft_gate::simulation::watch::{Filter, WatchCreateRequest, WatchResponse};

use super::{revision_and_key, revision_of, same};
use crate::check::etcd_model::is_within;

/// A response with events, progress or "compacted".
#[derive(Clone, Debug)]
pub(crate) struct Delivery {
    /// The watch before the response. Its `start_revision` is the first revision that it still needs.
    pub(crate) watch: WatchCreateRequest,
    pub(crate) response: WatchResponse,
}

impl Delivery {
    /// The revision after which the client resumes: that of the last event, or else that of the header.
    pub(crate) fn through(&self) -> i64 {
        match self.response.events.last() {
            Some(event) => revision_of(event),
            None => self.response.header.as_ref().map_or(0, |header| header.revision),
        }
    }

    /// Checks the response. `changes[r]` has all changes of revision `r`, ordered by key, for each revision
    /// up to that of the response's header.
    pub(super) fn check(&self, changes: &[Vec<Event>]) -> Result<(), String> {
        let WatchCreateRequest { key, range_end, start_revision: from, .. } = &self.watch;
        let watch = format!("a watch of {key:?} to {range_end:?} that needs revision {from}");
        let compact_revision = self.response.compact_revision;
        // A node may drop any revision, so "compacted" is right whenever the watch needs an earlier one.
        if compact_revision > *from {
            return Ok(());
        }
        if compact_revision != 0 {
            return Err(format!("{watch} ends, though the history begins at {compact_revision}"));
        }

        let through = self.through();
        let what = if self.response.events.is_empty() { "progress" } else { "events" };
        let description = format!("{watch} is told {what} through {through}");
        let Some(entries) = changes.get(*from as usize..(through + 1) as usize) else {
            return Err(format!("{description}, which is before its position or after the header"));
        };
        if !self.response.events.is_sorted_by_key(revision_of) {
            return Err(format!("{description}, out of order"));
        }
        // The events of one revision may come in any order.
        let mut events = self.response.events.clone();
        events.sort_by_key(revision_and_key);
        let mut expected = entries.iter().flatten().filter(|change| self.is_wanted(change));
        for event in events {
            // A missing previous value is accepted here. The check of the gate's polls finds those that must
            // not be missing.
            let has_previous = self.watch.prev_kv && event.prev_kv.is_some();
            let change = expected
                .next()
                .cloned()
                .map(|change| Event { prev_kv: change.prev_kv.filter(|_| has_previous), ..change });
            same(&format!("{description}: an event"), &Some(event), &change)?;
        }
        same(&format!("{description}: the next event"), &None, &expected.next())
    }

    /// Whether the watch must report this change: its key is watched, and no filter hides its type.
    fn is_wanted(&self, change: &Event) -> bool {
        let hiding_filter = match change.r#type() {
            EventType::Put => Filter::Noput,
            EventType::Delete => Filter::Nodelete,
        };
        let (_, key) = revision_and_key(change);
        is_within(&key, &self.watch.key, &self.watch.range_end)
            && !self.watch.filters().any(|filter| filter == hiding_filter)
    }
}

#[cfg(test)]
mod tests {
    use raft_commands::etcd::messages::{KeyValue, ResponseHeader};

    use super::*;

    fn put(mod_revision: i64) -> Event {
        let kv = KeyValue { key: "z".into(), mod_revision, ..KeyValue::default() };
        Event { kv: Some(kv), ..Event::default() }
    }

    /// The verdict on a response to a watch that needs revision 2. Its key has changed at 1, 3 and 4.
    fn verdict(response: WatchResponse) -> Result<(), String> {
        let changes = [vec![], vec![put(1)], vec![], vec![put(3)], vec![put(4)]];
        let watch = WatchCreateRequest { key: "z".into(), start_revision: 2, ..Default::default() };
        Delivery { watch, response }.check(&changes)
    }

    #[test]
    fn only_all_changes_once_and_in_order_pass() {
        let passes = |revisions: &[i64]| {
            let events = revisions.iter().copied().map(put).collect();
            verdict(WatchResponse { events, ..Default::default() }).is_ok()
        };
        assert!(passes(&[3]) && passes(&[3, 4]));
        for wrong in [&[4][..], &[1], &[1, 3], &[3, 3], &[4, 3], &[3, 4, 5]] {
            assert!(!passes(wrong), "{wrong:?}");
        }
    }

    #[test]
    fn progress_neither_goes_back_nor_runs_ahead_of_an_event() {
        let passes = |revision| {
            let header = Some(ResponseHeader { revision, ..Default::default() });
            verdict(WatchResponse { header, ..Default::default() }).is_ok()
        };
        assert_eq!([0, 1, 2, 3].map(passes), [false, true, true, false]);
    }

    #[test]
    fn a_watch_is_compacted_only_if_it_needs_an_earlier_revision() {
        let passes = |compact_revision| {
            verdict(WatchResponse { compact_revision, ..Default::default() }).is_ok()
        };
        assert_eq!([2, 3].map(passes), [false, true]);
    }
}
