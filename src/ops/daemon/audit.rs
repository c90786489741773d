//! Writes the events of the audit trail, and limits the rate of those about refusals.
//!
//! Any client can cause refusals, so a flood of them must neither fill the log nor hide those of
//! other clients. A *reporter* is a gate that tells a node what it has refused its own clients.
//!
//! The first refusal begins a *period*. Within it, the [`AuditThrottle`] lets the first of similar refusals pass
//! and counts the others. Its owner logs these sums when the period ends. The throttle tells only so many
//! different refusals apart. Beyond that it drops their details, so that they become similar.

use std::collections::BTreeMap;
use std::time::Duration;

use log::kv::Value;
use log::{Level, Record};
use raft_model::{AuditActor, AuditKind, AuditRecord, Time};

/// Refusals that repeat within this time are summed up at its end.
const PERIOD: Duration = Duration::from_secs(10);

/// The most different refusals of a period that are told apart: of one host, of one reporter, and in all.
const MAX_GROUPS_PER_HOST: usize = 8;
const MAX_GROUPS_PER_REPORTER: usize = 16;
const MAX_GROUPS: usize = 64;

/// Beyond these limits, this takes the place of the reason.
const OVERFLOW_REASON: &str = "further refusals, too many to list";

/// The names of the events about refusals, by [`AuditKind`].
pub(super) const REJECTION_EVENTS: [&str; 2] = ["request_denied", "login_failed"];

/// What similar refusals have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct GroupKey {
    /// The gate or admin that has acted for the user, without its port. Empty if the user has connected itself.
    via: String,
    host: String,
    kind: AuditKind,
    user: String,
    reason: String,
}

/// Lets the first of similar refusals pass, and sums up the others.
#[derive(Debug, Default)]
pub struct AuditThrottle {
    /// When the present period ends. `None` until a refusal begins one.
    period_end: Option<Time>,
    /// One entry for each kind of similar refusals in this period. Its `count` is how many were held back,
    /// so it begins at 0.
    suppressed: BTreeMap<GroupKey, AuditRecord>,
}

impl AuditThrottle {
    /// Returns the incident if it is to be logged now. Otherwise [`AuditThrottle::take_summaries`] counts it.
    pub fn admit(&mut self, now: Time, mut record: AuditRecord) -> Option<AuditRecord> {
        self.period_end.get_or_insert(now + PERIOD);
        let mut key = group_key(&record);
        // A host beyond its limit loses user and reason, so all its further refusals count together.
        let is_same_host = |other: &GroupKey| other.via == key.via && other.host == key.host;
        if self.exceeds_limit(&key, MAX_GROUPS_PER_HOST, is_same_host) {
            record.actor.user = String::new();
            record.reason = OVERFLOW_REASON.to_owned();
            key = group_key(&record);
        }
        // A reporter can claim any host, so it has a limit of its own. Beyond that one or the total limit,
        // the host is dropped, too, and only the reporter remains.
        let is_reporter_full = !key.via.is_empty()
            && self.exceeds_limit(&key, MAX_GROUPS_PER_REPORTER, |other| other.via == key.via);
        if is_reporter_full || self.exceeds_limit(&key, MAX_GROUPS, |_| true) {
            record.actor = AuditActor { via: record.actor.via, ..AuditActor::default() };
            record.reason = OVERFLOW_REASON.to_owned();
            key = group_key(&record);
        }
        // If even that key has no room, all reporters share one. It may exceed the limit, once for each kind.
        if self.exceeds_limit(&key, MAX_GROUPS, |_| true) {
            key.via.clear();
        }

        if let Some(suppressed) = self.suppressed.get_mut(&key) {
            suppressed.count = suppressed.count.saturating_add(record.count);
            return None;
        }
        self.suppressed.insert(key, AuditRecord { count: 0, ..record.clone() });
        Some(record)
    }

    /// Whether `key` is new, and its group has `limit` keys already.
    fn exceeds_limit(
        &self,
        key: &GroupKey,
        limit: usize,
        in_scope: impl Fn(&GroupKey) -> bool,
    ) -> bool {
        !self.suppressed.contains_key(key)
            && self.suppressed.keys().filter(|other| in_scope(other)).count() >= limit
    }

    /// When [`AuditThrottle::take_summaries`] is due.
    #[must_use]
    #[inline]
    pub const fn deadline(&self) -> Option<Time> {
        self.period_end
    }

    /// Ends the period, and returns what was held back.
    pub fn take_summaries(&mut self) -> Vec<AuditRecord> {
        self.period_end = None;
        let suppressed = std::mem::take(&mut self.suppressed);
        suppressed.into_values().filter(|record| record.count > 0).collect()
    }
}

fn group_key(AuditRecord { kind, actor, reason, .. }: &AuditRecord) -> GroupKey {
    GroupKey {
        via: strip_port(&actor.via).to_owned(),
        host: strip_port(&actor.address).to_owned(),
        kind: *kind,
        user: actor.user.clone(),
        reason: reason.clone(),
    }
}

/// The port differs with each connection.
fn strip_port(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Logs refusals, with the details of `context` first.
pub fn log_rejection(target: &str, context: &[(&str, Value<'_>)], record: &AuditRecord) {
    let event = REJECTION_EVENTS[record.kind as usize];
    let fields = [("reason", record.reason.as_str().into()), ("count", record.count.into())];
    log_audit_event(target, Level::Warn, event, &record.actor, &[context, &fields].concat());
}

/// Logs an event that a client has caused.
pub fn log_audit_event(
    target: &str,
    level: Level,
    event: &str,
    AuditActor { user, address, via }: &AuditActor,
    fields: &[(&str, Value<'_>)],
) {
    if level > log::max_level() {
        return;
    }
    let mut pairs = vec![("user", value_or_dash(user)), ("address", value_or_dash(address))];
    if !via.is_empty() {
        pairs.push(("via", via.as_str().into()));
    }
    pairs.extend_from_slice(fields);
    // The macros of `log` take only a fixed list of details.
    let mut record = Record::builder();
    record.target(target).level(level).key_values(&pairs);
    log::logger().log(&record.args(format_args!("{event}")).build());
}

fn value_or_dash(text: &str) -> Value<'_> {
    Value::from(if text.is_empty() { "-" } else { text })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_login(user: usize, host: usize, port: usize) -> AuditRecord {
        let user = format!("user-{user}");
        let address = format!("10.0.0.{host}:{port}");
        let actor = AuditActor { user, address, via: String::new() };
        AuditRecord { kind: AuditKind::Login, actor, reason: "wrong".to_owned(), count: 1 }
    }

    /// The events of one period with these incidents.
    fn throttled_events(records: impl Iterator<Item = AuditRecord>) -> Vec<AuditRecord> {
        let mut throttle = AuditThrottle::default();
        let mut events: Vec<_> =
            records.filter_map(|record| throttle.admit(Time::ZERO, record)).collect();
        assert_eq!(throttle.deadline(), Some(Time::ZERO + PERIOD));
        events.extend(throttle.take_summaries());
        assert_eq!(throttle.deadline(), None);
        events
    }

    #[test]
    fn first_rejection_is_logged_and_repeats_from_other_ports_are_summarized() {
        let expected = [failed_login(1, 1, 0), AuditRecord { count: 99, ..failed_login(1, 1, 0) }];
        assert_eq!(throttled_events((0..100).map(|port| failed_login(1, 1, port))), expected);
        assert_eq!(throttled_events([failed_login(1, 1, 0)].into_iter()), expected[..1]);
    }

    #[test]
    fn flood_from_one_host_does_not_hide_other_hosts() {
        let events = throttled_events(
            (0..1000).map(|user| failed_login(user, 1, 0)).chain([failed_login(7, 2, 0)]),
        );
        assert_eq!(events.len(), MAX_GROUPS_PER_HOST + 3);
        assert!(events.contains(&failed_login(7, 2, 0)));
        assert_eq!(events.iter().map(|event| event.count).sum::<u32>(), 1001);
    }

    #[test]
    fn flood_from_one_reporter_does_not_hide_other_reporters() {
        let reported_via = |via: String, mut record: AuditRecord| {
            record.actor.via = via;
            record
        };
        let flood =
            (0..1000).map(|n| reported_via(format!("-@10.1.0.1:{n}"), failed_login(n, n / 10, 0)));
        let genuine = reported_via("gate@10.1.0.2:1".to_owned(), failed_login(7, 0, 0));
        let events = throttled_events(flood.chain([genuine.clone()]));
        assert!(events.contains(&genuine) && events.len() <= 2 * (MAX_GROUPS_PER_REPORTER + 1) + 1);
        assert_eq!(events.iter().map(|event| event.count).sum::<u32>(), 1001);
    }

    #[test]
    fn flood_yields_bounded_events_with_exact_total_count() {
        let events =
            throttled_events((0..10_000).map(|number| failed_login(number % 11, number % 250, 0)));
        assert!(events.len() <= 2 * (MAX_GROUPS + 1), "{}", events.len());
        assert_eq!(events.iter().map(|event| event.count).sum::<u32>(), 10_000);
    }
}
