//! Suppresses events that repeat for as long as a node is down, is unreachable or gets no votes.
//! Only the first event of such a series is recorded, because the repeats would evict earlier
//! events.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use log::{Record, kv};
use raft_model::events::LogEvent;

use crate::daemon::log_format::node_event;

/// A series ends after this time without a repeat. It also ends when the peer reconnects or, for
/// election events, when there is a leader again.
const SERIES_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of tracked series.
const MAX_SERIES: usize = 256;

/// The active series, each with the time of its last event. The key is the peer's node id, the
/// event, and a string of the reason and the local term and role.
#[derive(Default)]
pub(super) struct RepeatFilter(Mutex<HashMap<(u64, LogEvent, String), Instant>>);

impl RepeatFilter {
    /// Tracks the event, and returns whether it repeats an active series.
    pub(super) fn is_repeat(&self, now: Instant, record: &Record<'_>) -> bool {
        use LogEvent::{Connected, ConnectionDropped, Leader, MessageDropped, Role, VoteRefused};
        let Some(
            event @ (ConnectionDropped | MessageDropped | Role | VoteRefused | Connected | Leader),
        ) = node_event(record)
        else {
            return false;
        };
        let field = |key: &str| record.key_values().get(key.into());
        let peer = field("peer").or_else(|| field("candidate")).and_then(|peer| peer.to_u64());
        // Events without a peer use 0, which isn't a valid node id.
        let peer = peer.unwrap_or_default();
        let RepeatFilter(series) = self;
        let mut series = series.lock().unwrap_or_else(PoisonError::into_inner);
        if event == Connected {
            series.retain(|(series_peer, ..), _| *series_peer != peer);
            return false;
        }
        // A new leader ends all series of election events.
        if event == Leader {
            series.retain(|(_, event, _), _| !matches!(event, Role | VoteRefused));
            return false;
        }
        let key_fields = ["reason", "term", "role"]
            .map(|key| field(key).unwrap_or_else(kv::Value::null).to_string());
        let key = (peer, event, key_fields.join(" "));
        let is_active =
            |last_seen: &Instant| now.saturating_duration_since(*last_seen) < SERIES_TIMEOUT;
        if series.len() >= MAX_SERIES {
            series.retain(|_, last_seen| is_active(last_seen));
        }
        if series.len() >= MAX_SERIES && !series.contains_key(&key) {
            return false;
        }
        series.insert(key, now).is_some_and(|last_seen| is_active(&last_seen))
    }
}

#[cfg(test)]
mod tests {
    use log::kv::Value;

    use super::*;

    #[test]
    fn only_first_event_of_each_series_is_recorded() {
        let (filter, start) = (RepeatFilter::default(), Instant::now());
        let is_repeat = |seconds, name: &str, peer: u64| {
            let pairs = [("peer", Value::from(peer)), ("reason", Value::from("refused"))];
            let now = start + Duration::from_secs(seconds);
            let mut record = Record::builder();
            record.key_values(&pairs);
            filter.is_repeat(now, &record.args(format_args!("{name}")).build())
        };
        assert!(!is_repeat(0, "connection_dropped", 1));
        assert!(is_repeat(10, "connection_dropped", 1) && is_repeat(65, "connection_dropped", 1));
        assert!(!is_repeat(66, "connection_dropped", 2), "a different peer");
        assert!(!is_repeat(200, "connection_dropped", 1), "the series has timed out");
        assert!(!is_repeat(201, "connected", 1) && !is_repeat(202, "connection_dropped", 1));
        assert!(!is_repeat(0, "slow_sync", 1) && !is_repeat(1, "slow_sync", 1));
        assert!(!is_repeat(0, "peer_silent", 1) && !is_repeat(1, "peer_silent", 1));
        assert!(!is_repeat(300, "role", 0) && is_repeat(301, "role", 0));
        assert!(
            !is_repeat(302, "leader", 0) && !is_repeat(303, "role", 0),
            "a new leader ends the series"
        );
    }

    #[test]
    fn failed_campaigns_are_recorded_once_per_term() {
        let (filter, now) = (RepeatFilter::default(), Instant::now());
        let is_repeat = |term: u64, role: &str| {
            let pairs = [("term", Value::from(term)), ("role", Value::from(role))];
            let mut record = Record::builder();
            record.key_values(&pairs);
            filter.is_repeat(now, &record.args(format_args!("role")).build())
        };
        assert!(!is_repeat(5, "pre_candidate") && !is_repeat(5, "follower"));
        assert!(is_repeat(5, "pre_candidate") && is_repeat(5, "follower"));
        assert!(!is_repeat(6, "candidate") && !is_repeat(6, "follower"));
    }

    #[test]
    fn number_of_tracked_series_is_bounded() {
        let (filter, now) = (RepeatFilter::default(), Instant::now());
        for peer in 0..1000_u64 {
            let pairs = [("peer", Value::from(peer))];
            let mut record = Record::builder();
            record.key_values(&pairs);
            assert!(!filter.is_repeat(now, &record.args(format_args!("message_dropped")).build()));
        }
        assert_eq!(filter.0.lock().unwrap().len(), MAX_SERIES);
    }
}
