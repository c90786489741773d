//! Logs audit events, and rate-limits the events for rejected requests and logins.
//!
//! Any client can cause rejections, so a flood of them must neither fill the log nor hide other
//! clients' rejections. A *reporter* is a gate that notifies a node when it rejects one of its own
//! clients.
//!
//! The first rejection starts a *period*. Within it, the [`AuditThrottle`] admits the first of each
//! group of similar rejections and only counts the rest. Its owner logs these counts when the
//! period ends. The number of groups is limited. Beyond the limit, the throttle strips details from
//! rejections so that they fall into the same group.

use std::collections::BTreeMap;
use std::time::Duration;

use log::kv::Value;
use log::{Log, Record};
use raft_model::events::LogEvent;
use raft_model::{AuditActor, AuditKind, AuditRecord, Time};

/// Repeated rejections within this period are summarized when it ends.
const THROTTLE_PERIOD: Duration = Duration::from_secs(10);

/// The maximum number of groups in a period: per host, per reporter, and in total.
const MAX_GROUPS_PER_HOST: usize = 8;
const MAX_GROUPS_PER_REPORTER: usize = 16;
const MAX_GROUPS: usize = 64;

/// Replaces the reason once a group limit is reached.
const OVERFLOW_REASON: &str = "further refusals, too many to list";

/// Identifies a group of similar rejections.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct GroupKey {
    /// The reporter: the gate or admin that acted on behalf of the user, without its port. Empty if
    /// the user connected directly.
    via: String,
    host: String,
    kind: AuditKind,
    user: String,
    reason: String,
}

/// Admits the first of each group of similar rejections, and counts the rest.
#[derive(Debug, Default)]
pub struct AuditThrottle {
    /// The end of the current period. `None` until a rejection starts one.
    period_end: Option<Time>,
    /// One record per group in this period. Its `count` is the number of suppressed rejections, so
    /// it starts at 0.
    suppressed: BTreeMap<GroupKey, AuditRecord>,
}

impl AuditThrottle {
    /// Returns the record if it should be logged now. Otherwise counts it for
    /// [`AuditThrottle::take_summaries`].
    pub fn admit(&mut self, now: Time, mut record: AuditRecord) -> Option<AuditRecord> {
        self.period_end.get_or_insert(now + THROTTLE_PERIOD);
        let mut key = group_key(&record);
        // Once a host exceeds its limit, strip the user and reason, so that its further rejections
        // form one group.
        let is_same_host = |other: &GroupKey| other.via == key.via && other.host == key.host;
        if self.exceeds_limit(&key, MAX_GROUPS_PER_HOST, is_same_host) {
            record.actor.user = String::new();
            record.reason = OVERFLOW_REASON.to_owned();
            key = group_key(&record);
        }
        // A reporter can claim any host, so it has its own limit. Beyond that limit or the total
        // limit, strip the host too, which leaves only the reporter.
        let is_reporter_full = !key.via.is_empty()
            && self.exceeds_limit(&key, MAX_GROUPS_PER_REPORTER, |other| other.via == key.via);
        if is_reporter_full || self.exceeds_limit(&key, MAX_GROUPS, |_| true) {
            record.actor = AuditActor { via: record.actor.via, ..AuditActor::default() };
            record.reason = OVERFLOW_REASON.to_owned();
            key = group_key(&record);
        }
        // If that key doesn't fit either, all reporters share one key. It may exceed the limit,
        // once per kind.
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

    /// Whether `key` is new, and `limit` existing keys already match `in_scope`.
    fn exceeds_limit(
        &self,
        key: &GroupKey,
        limit: usize,
        in_scope: impl Fn(&GroupKey) -> bool,
    ) -> bool {
        !self.suppressed.contains_key(key)
            && self.suppressed.keys().filter(|other| in_scope(other)).count() >= limit
    }

    /// When to call [`AuditThrottle::take_summaries`].
    #[must_use]
    #[inline]
    pub const fn deadline(&self) -> Option<Time> {
        self.period_end
    }

    /// Ends the period, and returns one record for each group with suppressed rejections.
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

/// Strips the port, which differs for each connection.
fn strip_port(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Logs a rejection. The fields in `context` precede its reason and count.
pub fn log_rejection(target: &str, context: &[(&str, Value<'_>)], record: &AuditRecord) {
    let event = match record.kind {
        AuditKind::Request => LogEvent::RequestDenied,
        AuditKind::Login => LogEvent::LoginFailed,
    };
    let fields = [("reason", record.reason.as_str().into()), ("count", record.count.into())];
    log_audit_event(target, event, &record.actor, &[context, &fields].concat());
}

/// Logs an event that a client has caused.
pub fn log_audit_event(
    target: &str,
    event: LogEvent,
    AuditActor { user, address, via }: &AuditActor,
    fields: &[(&str, Value<'_>)],
) {
    let level = event.definition().level;
    if level > log::max_level() {
        return;
    }
    let mut pairs = vec![("user", value_or_dash(user)), ("address", value_or_dash(address))];
    if !via.is_empty() {
        pairs.push(("via", via.as_str().into()));
    }
    pairs.extend_from_slice(fields);
    debug_assert!(pairs.iter().all(|(field, _)| event.definition().accepts_field(field)));
    // The `log` macros only accept a fixed list of fields.
    let mut record = Record::builder();
    record.target(target).level(level).key_values(&pairs);
    event.definition().logger().log(&record.build());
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

    /// Passes the records through a throttle for one period, and returns the ones that would be
    /// logged.
    fn throttled_events(records: impl Iterator<Item = AuditRecord>) -> Vec<AuditRecord> {
        let mut throttle = AuditThrottle::default();
        let mut events: Vec<_> =
            records.filter_map(|record| throttle.admit(Time::ZERO, record)).collect();
        assert_eq!(throttle.deadline(), Some(Time::ZERO + THROTTLE_PERIOD));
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
        // The 3 are the overflow group's first rejection, its summary, and the other host's
        // rejection.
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
        // Each of the flood's groups, including the overflow group, logs a first rejection and a
        // summary at most.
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
