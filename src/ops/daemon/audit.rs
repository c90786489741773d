//! Writes the events of the audit trail, and limits the rate of those about refusals.
//!
//! Any client can cause refusals, so a flood of them must neither fill the log nor hide those of
//! other clients. A *reporter* is a gate that tells a node what it has refused its own clients.
//!
//! The first refusal begins a *period*. Within it, the [`Throttle`] lets the first of similar refusals pass
//! and counts the others. Its owner logs these sums when the period ends. The throttle tells only so many
//! different refusals apart. Beyond that it drops their details, so that they become similar.

use std::collections::BTreeMap;
use std::time::Duration;

use log::kv::Value;
use log::{Level, Record};
use raft_model::{Actor, Incident, IncidentKind, Time};

/// Refusals that repeat within this time are summed up at its end.
const PERIOD: Duration = Duration::from_secs(10);

/// The most different refusals of a period that are told apart: of one host, of one reporter, and in all.
const MAX_OF_HOST: usize = 8;
const MAX_OF_REPORTER: usize = 16;
const MAX_IN_ALL: usize = 64;

/// Beyond these limits, this takes the place of the reason.
const FURTHER: &str = "further refusals, too many to list";

/// The names of the events about refusals, by [`IncidentKind`].
pub(super) const REFUSAL_EVENTS: [&str; 2] = ["request_denied", "login_failed"];

/// What similar refusals have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Key {
    /// The gate or admin that has acted for the user, without its port. Empty if the user has connected itself.
    via: String,
    host: String,
    kind: IncidentKind,
    user: String,
    reason: String,
}

/// Lets the first of similar refusals pass, and sums up the others.
#[derive(Debug, Default)]
pub struct Throttle {
    /// When the present period ends. `None` until a refusal begins one.
    period_end: Option<Time>,
    /// One entry for each kind of similar refusals in this period. Its `count` is how many were held back,
    /// so it begins at 0.
    held: BTreeMap<Key, Incident>,
}

impl Throttle {
    /// Returns the incident if it is to be logged now. Otherwise [`Throttle::take_sums`] counts it.
    pub fn admit(&mut self, now: Time, mut incident: Incident) -> Option<Incident> {
        self.period_end.get_or_insert(now + PERIOD);
        let mut key = key_of(&incident);
        // A host beyond its limit loses user and reason, so all its further refusals count together.
        let is_of_same_host = |other: &Key| other.via == key.via && other.host == key.host;
        if self.has_no_room(&key, MAX_OF_HOST, is_of_same_host) {
            incident.actor.user = String::new();
            incident.reason = FURTHER.to_owned();
            key = key_of(&incident);
        }
        // A reporter can claim any host, so it has a limit of its own. Beyond that one or the total limit,
        // the host is dropped, too, and only the reporter remains.
        let is_reporter_full = !key.via.is_empty()
            && self.has_no_room(&key, MAX_OF_REPORTER, |other| other.via == key.via);
        if is_reporter_full || self.has_no_room(&key, MAX_IN_ALL, |_| true) {
            incident.actor = Actor { via: incident.actor.via, ..Actor::default() };
            incident.reason = FURTHER.to_owned();
            key = key_of(&incident);
        }
        // If even that key has no room, all reporters share one. It may exceed the limit, once for each kind.
        if self.has_no_room(&key, MAX_IN_ALL, |_| true) {
            key.via.clear();
        }

        if let Some(held) = self.held.get_mut(&key) {
            held.count = held.count.saturating_add(incident.count);
            return None;
        }
        self.held.insert(key, Incident { count: 0, ..incident.clone() });
        Some(incident)
    }

    /// Whether `key` is new, and its group has `limit` keys already.
    fn has_no_room(&self, key: &Key, limit: usize, is_of_group: impl Fn(&Key) -> bool) -> bool {
        !self.held.contains_key(key)
            && self.held.keys().filter(|other| is_of_group(other)).count() >= limit
    }

    /// When [`Throttle::take_sums`] is due.
    #[must_use]
    #[inline]
    pub const fn deadline(&self) -> Option<Time> {
        self.period_end
    }

    /// Ends the period, and returns what was held back.
    pub fn take_sums(&mut self) -> Vec<Incident> {
        self.period_end = None;
        let held = std::mem::take(&mut self.held);
        held.into_values().filter(|incident| incident.count > 0).collect()
    }
}

fn key_of(Incident { kind, actor, reason, .. }: &Incident) -> Key {
    Key {
        via: without_port(&actor.via).to_owned(),
        host: without_port(&actor.address).to_owned(),
        kind: *kind,
        user: actor.user.clone(),
        reason: reason.clone(),
    }
}

/// The port differs with each connection.
fn without_port(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Logs refusals, with the details of `context` first.
pub fn log_incident(target: &str, context: &[(&str, Value<'_>)], incident: &Incident) {
    let event = REFUSAL_EVENTS[incident.kind as usize];
    let details = [("reason", incident.reason.as_str().into()), ("count", incident.count.into())];
    log_action(target, Level::Warn, event, &incident.actor, &[context, &details].concat());
}

/// Logs an event that a client has caused.
pub fn log_action(
    target: &str,
    level: Level,
    event: &str,
    Actor { user, address, via }: &Actor,
    details: &[(&str, Value<'_>)],
) {
    if level > log::max_level() {
        return;
    }
    let mut pairs = vec![("user", or_unknown(user)), ("address", or_unknown(address))];
    if !via.is_empty() {
        pairs.push(("via", via.as_str().into()));
    }
    pairs.extend_from_slice(details);
    // The macros of `log` take only a fixed list of details.
    let mut record = Record::builder();
    record.target(target).level(level).key_values(&pairs);
    log::logger().log(&record.args(format_args!("{event}")).build());
}

fn or_unknown(text: &str) -> Value<'_> {
    Value::from(if text.is_empty() { "-" } else { text })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(user: usize, host: usize, port: usize) -> Incident {
        let user = format!("user-{user}");
        let address = format!("10.0.0.{host}:{port}");
        let actor = Actor { user, address, via: String::new() };
        Incident { kind: IncidentKind::Login, actor, reason: "wrong".to_owned(), count: 1 }
    }

    /// The events of one period with these incidents.
    fn events(incidents: impl Iterator<Item = Incident>) -> Vec<Incident> {
        let mut throttle = Throttle::default();
        let mut events: Vec<_> =
            incidents.filter_map(|incident| throttle.admit(Time::ZERO, incident)).collect();
        assert_eq!(throttle.deadline(), Some(Time::ZERO + PERIOD));
        events.extend(throttle.take_sums());
        assert_eq!(throttle.deadline(), None);
        events
    }

    #[test]
    fn the_first_refusal_passes_and_those_from_other_ports_are_summed_up() {
        let expected = [login(1, 1, 0), Incident { count: 99, ..login(1, 1, 0) }];
        assert_eq!(events((0..100).map(|port| login(1, 1, port))), expected);
        assert_eq!(events([login(1, 1, 0)].into_iter()), expected[..1]);
    }

    #[test]
    fn a_host_that_guesses_names_hides_no_other_host() {
        let events = events((0..1000).map(|user| login(user, 1, 0)).chain([login(7, 2, 0)]));
        assert_eq!(events.len(), MAX_OF_HOST + 3);
        assert!(events.contains(&login(7, 2, 0)));
        assert_eq!(events.iter().map(|event| event.count).sum::<u32>(), 1001);
    }

    #[test]
    fn a_reporter_that_invents_hosts_hides_no_other_reporter() {
        let reported = |via: String, mut incident: Incident| {
            incident.actor.via = via;
            incident
        };
        let flood = (0..1000).map(|n| reported(format!("-@10.1.0.1:{n}"), login(n, n / 10, 0)));
        let real = reported("gate@10.1.0.2:1".to_owned(), login(7, 0, 0));
        let events = events(flood.chain([real.clone()]));
        assert!(events.contains(&real) && events.len() <= 2 * (MAX_OF_REPORTER + 1) + 1);
        assert_eq!(events.iter().map(|event| event.count).sum::<u32>(), 1001);
    }

    #[test]
    fn any_flood_has_few_events_that_count_all_of_it() {
        let events = events((0..10_000).map(|number| login(number % 11, number % 250, 0)));
        assert!(events.len() <= 2 * (MAX_IN_ALL + 1), "{}", events.len());
        assert_eq!(events.iter().map(|event| event.count).sum::<u32>(), 10_000);
    }
}
