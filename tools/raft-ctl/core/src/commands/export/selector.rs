//! Decides which keys an export has, and when they expire.

use raft_archive::{DualTimestamp, WallTime};
use raft_commands::etcd::attached_lease_id;
use raft_commands::redis::typed_scan::{KeyDeadline, TypedRecord};
use raft_model::LogTime;
use raft_state::kv::{Expiry, ExpiryPolicy};

use crate::archive::wall_time;
use crate::output;

/// The etcd lease id of a key without a lease.
const NO_LEASE: i64 = 0;

/// An import builds a large collection under a temporary key: the collection's key, this marker, and
/// two 32-bit numbers in hexadecimal. Since it begins with the key, the user's permissions cover it.
pub const STAGING_MARKER: &str = "~import-";
pub const STAGING_DIGITS: usize = 16;

/// Which state is exported.
#[derive(Clone, Copy)]
pub enum ExportedState {
    Current,
    /// Keys that have expired since get `new_expiry`, or are omitted if it is `None`.
    Past {
        new_expiry: Option<ExpiryPolicy>,
    },
}

/// The expiry of an exported key. The default is that of a permanent key.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ExportedExpiry {
    /// In Unix milliseconds.
    pub expires_at_ms: Option<i64>,
    /// The etcd lease that an import attaches the key to, if it still exists.
    pub lease: Option<i64>,
}

/// Why a key isn't exported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Omission {
    /// The key expired between the exported state and now.
    Expired,
    /// The key is a lock or belongs to a session, so nobody would release it after an import.
    SessionOwned,
    /// The key was only awaiting deletion, or is the temporary key of an import.
    Absent,
}

/// Selects the keys of one export, and counts them.
pub struct ExportSelector {
    state: ExportedState,
    /// Converts log time to wall-clock time.
    clock: DualTimestamp,
    /// When the export started. It is fixed so that a collection can't expire between two of its
    /// records.
    now: WallTime,
    keeps_ttls: bool,
    counts: ExportCounts,
}

#[derive(Default)]
struct ExportCounts {
    exported: u64,
    /// Exported keys whose lease has expired unless it was renewed.
    lease_overdue: u64,
    expired: u64,
    session_owned: u64,
}

impl ExportSelector {
    pub(in crate::commands) fn new(state: ExportedState, clock: DualTimestamp) -> ExportSelector {
        let counts = ExportCounts::default();
        ExportSelector { state, clock, now: wall_time(), keeps_ttls: true, counts }
    }

    /// Creates the selector for a running cluster, whose log time is now `log_time`.
    pub fn for_cluster(state: ExportedState, log_time: LogTime, keeps_ttls: bool) -> Self {
        let clock = DualTimestamp::new(wall_time(), log_time);
        ExportSelector { keeps_ttls, ..ExportSelector::new(state, clock) }
    }

    /// Returns the expiry to export a record with, or `None` to omit it.
    pub fn select(&mut self, record: &TypedRecord) -> Option<ExportedExpiry> {
        let selection = self.classify(record);
        let is_last_record_of_key = record.resume_position().is_none();
        if is_last_record_of_key {
            self.counts.record(selection, self.now);
        }
        selection.ok()
    }

    fn classify(&self, record: &TypedRecord) -> Result<ExportedExpiry, Omission> {
        let Some(KeyDeadline { time, session }) = &record.deadline else {
            return Ok(ExportedExpiry::default());
        };
        if *time == KeyDeadline::ENDED || is_staging_key(record) {
            return Err(Omission::Absent);
        }
        let deadline = self.clock.at_log_time(*time).wall;
        let (expires_at, lease) = match session {
            Some(session) => self.classify_session_key(record, session, deadline)?,
            None => (self.expiry_after_import(deadline)?.filter(|_| self.keeps_ttls), None),
        };
        Ok(ExportedExpiry { expires_at_ms: expires_at.map(|time| time.0.cast_signed()), lease })
    }

    /// Returns the expiry time and the lease of a key that is deleted with a session. etcd leases are
    /// stored as sessions too. No option makes such a key permanent.
    fn classify_session_key(
        &self,
        record: &TypedRecord,
        session: &[u8],
        deadline: WallTime,
    ) -> Result<(Option<WallTime>, Option<i64>), Omission> {
        let lease = attached_lease_id(Expiry::WithSession(session));
        // An import can't attach a key to a session again, and an earlier state has an outdated
        // deadline for it.
        let is_outdated = lease == NO_LEASE && matches!(self.state, ExportedState::Past { .. });
        if is_outdated || is_lock_key(&record.key, session, lease) {
            return Err(Omission::SessionOwned);
        }
        // An import can attach only strings to a lease.
        let lease = (lease != NO_LEASE && record.collection().is_none()).then_some(lease);
        match self.expiry_after_import(deadline) {
            Ok(Some(expires_at)) => Ok((Some(expires_at), lease)),
            Err(Omission::Absent) => Err(Omission::Absent),
            // Only the cluster knows whether the lease was renewed, so the import decides.
            _ if lease.is_some() => Ok((Some(deadline), lease)),
            _ => Err(Omission::Expired),
        }
    }

    fn expiry_after_import(&self, deadline: WallTime) -> Result<Option<WallTime>, Omission> {
        match self.state {
            _ if deadline > self.now => Ok(Some(deadline)),
            ExportedState::Current => Err(Omission::Absent),
            ExportedState::Past { new_expiry: None } => Err(Omission::Expired),
            ExportedState::Past { new_expiry: Some(ExpiryPolicy::TimeToLive(ttl)) } => {
                Ok(Some(WallTime(self.now.0 + ttl.as_millis() as u64)))
            }
            ExportedState::Past { new_expiry: Some(_) } => Ok(None),
        }
    }

    /// Formats the number of exported keys.
    pub fn summary(&self) -> String {
        format!("{} exported", format_keys(self.counts.exported))
    }

    /// Reports the keys that an import may not restore.
    pub fn print_omissions(&self) {
        let ExportCounts { lease_overdue, expired, session_owned, .. } = self.counts;
        if lease_overdue > 0 {
            let overdue = format_keys(lease_overdue);
            log::warn!(
                "{overdue} will be imported only if the lease was kept alive: see --expired"
            );
        }
        let omissions = [
            (expired, "that expired since: to get such keys for an hour, add --expired 1h"),
            (session_owned, "of locks, elections or sessions, which nobody would release"),
        ];
        for (count, reason) in omissions {
            if count > 0 {
                log::warn!("left out {} {reason}", format_keys(count));
            }
        }
    }
}

/// The locks and elections of etcd name their keys `NAME/LEASE`, and our own `NAME/SESSION`, with a
/// session called `lock-ID`.
fn is_lock_key(key: &[u8], session: &[u8], lease: i64) -> bool {
    let last_segment = key.rsplit(|byte| *byte == b'/').next().filter(|last| *last != key);
    if lease == NO_LEASE {
        session.starts_with(b"lock-") && last_segment == Some(session)
    } else {
        last_segment == Some(format!("{lease:x}").as_bytes())
    }
}

fn is_staging_key(record: &TypedRecord) -> bool {
    let split = record.key.split_last_chunk::<STAGING_DIGITS>();
    record.collection().is_some()
        && split.is_some_and(|(start, digits)| {
            start.ends_with(STAGING_MARKER.as_bytes()) && digits.iter().all(u8::is_ascii_hexdigit)
        })
}

fn format_keys(count: u64) -> String {
    output::pluralize(count, "key", "keys")
}

impl ExportCounts {
    fn record(&mut self, selection: Result<ExportedExpiry, Omission>, now: WallTime) {
        match selection {
            Ok(ExportedExpiry { expires_at_ms, .. }) => {
                self.exported += 1;
                self.lease_overdue +=
                    u64::from(expires_at_ms.is_some_and(|time| time <= now.0.cast_signed()));
            }
            Err(Omission::Expired) => self.expired += 1,
            Err(Omission::SessionOwned) => self.session_owned += 1,
            Err(Omission::Absent) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_commands::etcd::lease_session_name;
    use raft_commands::redis::typed_scan::RecordContent;
    use raft_model::Index;

    use super::*;

    const NOW_MS: u64 = 5_000;

    /// The options of an export, in all combinations.
    fn selectors() -> impl Iterator<Item = ExportSelector> {
        let hour = ExpiryPolicy::TimeToLive(Duration::from_secs(3600));
        let past = [None, Some(hour), Some(ExpiryPolicy::Permanent)]
            .map(|new_expiry| ExportedState::Past { new_expiry });
        past.into_iter().chain([ExportedState::Current]).flat_map(|state| {
            [true, false].map(|keeps_ttls| ExportSelector {
                now: WallTime(NOW_MS),
                keeps_ttls,
                ..ExportSelector::new(state, DualTimestamp::new(WallTime(0), LogTime(0)))
            })
        })
    }

    fn record(key: &'static str, deadline_ms: u64, session: &[u8]) -> TypedRecord {
        let time = LogTime(deadline_ms * 1_000_000);
        TypedRecord {
            key: key.into(),
            version: 1,
            mod_index: Index(1),
            content: RecordContent::Value("value".into()),
            deadline: Some(KeyDeadline { time, session: Some(session.to_vec().into()) }),
        }
    }

    #[test]
    fn no_option_exports_a_lock_or_makes_a_key_of_a_session_permanent() {
        let lease = lease_session_name(0x2a);
        for mut selector in selectors() {
            for deadline_ms in [0, NOW_MS - 1, NOW_MS, NOW_MS + 1] {
                for (key, session) in [("job/2a", &lease[..]), ("job/lock-07", b"lock-07")] {
                    assert_eq!(selector.select(&record(key, deadline_ms, session)), None);
                }
                for session in [&lease[..], b"worker"] {
                    let expiry = selector.select(&record("service", deadline_ms, session));
                    assert!(expiry.is_none_or(|expiry| expiry.expires_at_ms.is_some()));
                }
            }
        }
    }

    #[test]
    fn keys_that_only_resemble_a_lock_are_exported() {
        let (mut selector, lease) = (selectors().last().unwrap(), lease_session_name(0x2a));
        for (key, session) in [
            ("2a", &lease[..]),
            ("job/12a", &lease),
            ("workers/ann", b"ann"),
            ("job/lock-07", b"lock-08"),
        ] {
            assert!(selector.select(&record(key, NOW_MS + 1, session)).is_some(), "{key}");
        }
    }
}
