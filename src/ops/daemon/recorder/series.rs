//! Events that repeat for as long as a node is down or unreachable, or gets no votes. Only the
//! first one of a series is recorded, because the others would push out what happened before.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use log::{Record, kv};

/// The names of these events.
const NAMES: [&str; 4] = ["connection_dropped", "message_dropped", "role", "vote_refused"];

/// After this time without such an event, the next one begins a new series. So it does once the node
/// was connected again, and for elections once there is a leader again.
const PAUSE: Duration = Duration::from_secs(60);

/// The most series that are remembered.
const KEPT: usize = 256;

/// The series that go on, each with the time of its last event. The key is the other node's number, and
/// the event with its reason and this node's term and role.
#[derive(Default)]
pub(super) struct Ongoing(Mutex<HashMap<(u64, String), Instant>>);

impl Ongoing {
    /// Whether this event only continues a series.
    pub(super) fn continues(&self, now: Instant, record: &Record<'_>) -> bool {
        let name = record.args().to_string();
        let is_connected = name == "connected";
        let has_leader = name == "leader";
        if !is_connected && !has_leader && !NAMES.contains(&name.as_str()) {
            return false;
        }
        let detail = |key: &str| record.key_values().get(key.into());
        let peer = detail("peer").or_else(|| detail("candidate")).and_then(|peer| peer.to_u64());
        let peer = peer.unwrap_or_default();
        let Ongoing(series) = self;
        let mut series = series.lock().unwrap_or_else(PoisonError::into_inner);
        if is_connected {
            series.retain(|(other, _), _| *other != peer);
            return false;
        }
        // A new leader ends the series of the election.
        if has_leader {
            series.retain(|(_, event), _| {
                !event.starts_with("role ") && !event.starts_with("vote_refused ")
            });
            return false;
        }
        let told = ["reason", "term", "role"]
            .map(|key| detail(key).unwrap_or_else(kv::Value::null).to_string());
        let key = (peer, format!("{name} {}", told.join(" ")));
        let goes_on = |last: &Instant| now.saturating_duration_since(*last) < PAUSE;
        if series.len() >= KEPT {
            series.retain(|_, last| goes_on(last));
        }
        if series.len() >= KEPT && !series.contains_key(&key) {
            return false;
        }
        series.insert(key, now).is_some_and(|last| goes_on(&last))
    }
}

#[cfg(test)]
mod tests {
    use log::kv::Value;

    use super::*;

    #[test]
    fn a_series_is_recorded_once_and_the_next_one_again() {
        let (ongoing, begin) = (Ongoing::default(), Instant::now());
        let continues = |seconds, name: &str, peer: u64| {
            let pairs = [("peer", Value::from(peer)), ("reason", Value::from("refused"))];
            let now = begin + Duration::from_secs(seconds);
            let mut record = Record::builder();
            record.key_values(&pairs);
            ongoing.continues(now, &record.args(format_args!("{name}")).build())
        };
        assert!(!continues(0, "connection_dropped", 1));
        assert!(continues(10, "connection_dropped", 1) && continues(65, "connection_dropped", 1));
        assert!(!continues(66, "connection_dropped", 2), "that is another node");
        assert!(!continues(200, "connection_dropped", 1), "a minute without any is a pause");
        assert!(!continues(201, "connected", 1) && !continues(202, "connection_dropped", 1));
        assert!(!continues(0, "slow_sync", 1) && !continues(1, "slow_sync", 1));
        assert!(!continues(0, "peer_silent", 1) && !continues(1, "peer_silent", 1));
        assert!(!continues(300, "role", 0) && continues(301, "role", 0));
        assert!(!continues(302, "leader", 0) && !continues(303, "role", 0), "it was lost again");
    }

    #[test]
    fn a_node_that_gets_no_votes_is_recorded_once_in_each_term() {
        let (ongoing, now) = (Ongoing::default(), Instant::now());
        let continues = |term: u64, role: &str| {
            let pairs = [("term", Value::from(term)), ("role", Value::from(role))];
            let mut record = Record::builder();
            record.key_values(&pairs);
            ongoing.continues(now, &record.args(format_args!("role")).build())
        };
        assert!(!continues(5, "pre_candidate") && !continues(5, "follower"));
        assert!(continues(5, "pre_candidate") && continues(5, "follower"));
        assert!(!continues(6, "candidate") && !continues(6, "follower"));
    }

    #[test]
    fn only_so_many_series_are_remembered() {
        let (ongoing, now) = (Ongoing::default(), Instant::now());
        for peer in 0..1000_u64 {
            let pairs = [("peer", Value::from(peer))];
            let mut record = Record::builder();
            record.key_values(&pairs);
            assert!(!ongoing.continues(now, &record.args(format_args!("message_dropped")).build()));
        }
        assert_eq!(ongoing.0.lock().unwrap().len(), KEPT);
    }
}
