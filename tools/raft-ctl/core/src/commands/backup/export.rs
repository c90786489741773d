//! `backup export`: print the keys as of an archived point in time, in the format that `import`
//! reads.

use raft_archive::{DualTimestamp, RestoreOutcome, WallTime};
use raft_commands::etcd::attached_lease_id;
use raft_commands::redis::typed_scan::{ScanDetail, TypedRecord};
use raft_commands::redis::{DATABASE_COUNT, Database};
use raft_ctl_args::BackupExportArgs;
use raft_model::LogTime;
use raft_state::kv::{Expiry, ExpiryPolicy, Scan, State};

use super::Archive;
use super::restore::replay_archive;
use crate::archive::wall_time;
use crate::commands::scan::{RecordObject, scan_from_args};
use crate::commands::snapshot::state::for_each_record;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Output};

/// The etcd lease id of a key without a lease.
const NO_LEASE: i64 = 0;

/// Exports the keys of a state that was replayed from the archive.
struct KeyExporter<'a> {
    state: &'a State,
    /// The restore point, in both wall-clock time and log time.
    restore_time: DualTimestamp,
    /// When the export started. It is fixed so that a collection can't expire between two of its
    /// records.
    now: WallTime,
    /// The new expiry for keys that have expired since the restore point, or `None` to skip them.
    new_expiry: Option<ExpiryPolicy>,
}

/// What the export does with a key.
enum KeyDisposition {
    Exported {
        expires_at: Option<WallTime>,
        lease: Option<i64>,
    },
    /// The key expired between the restore point and now.
    Expired,
    /// The key belongs to a session or is a lock, so nobody would release it after an import.
    SessionOwned,
    /// The key had already expired at the restore point, and was only awaiting deletion.
    Absent,
}

/// Key counts for the final summary.
#[derive(Default)]
struct ExportCounts {
    exported: u64,
    /// Exported keys whose lease has expired unless it was renewed.
    lease_overdue: u64,
    expired: u64,
    session_owned: u64,
    in_other_databases: u64,
}

pub(super) fn run(args: &BackupExportArgs, out: &mut Output) -> Result<Exit, CliError> {
    let scan = scan_from_args(&args.keys)?;
    let archive = Archive::open_for_restore(&args.archive, args.end.until)?;
    let (replayer, RestoreOutcome { timestamp: restore_time, .. }) =
        replay_archive(&archive, args.end.until, None)?;
    let state =
        replayer.machine.store().expect("a replay without a program uses the built-in store");
    let exporter = KeyExporter { state, restore_time, now: wall_time(), new_expiry: args.expired };
    let mut counts = ExportCounts::default();
    exporter.export_keys(scan, &mut counts, out)?;
    for prefix in prefixes_in_other_databases(scan) {
        let key_count =
            state.range(&prefix).take_while(|(key, _item)| key.starts_with(&prefix)).count();
        if args.all_databases && key_count > 0 {
            exporter.export_keys(Scan { prefix: &prefix, ..scan }, &mut counts, out)?;
        } else {
            counts.in_other_databases += key_count as u64;
        }
    }
    out.flush()?;
    counts.print_summary();
    Ok(Exit::Success)
}

/// Returns the equivalent of the scan's prefix in each of the other Redis databases.
///
/// The result is empty unless the scan covers a whole prefix in database 0. A scan without a prefix
/// already covers all databases.
fn prefixes_in_other_databases(scan: Scan<'_>) -> Vec<Vec<u8>> {
    let is_range = !scan.from.is_empty() || !scan.to.is_empty();
    if is_range || Database::from_key(scan.prefix) != Some(Database::default()) {
        return Vec::new();
    }
    let other_databases =
        (1..DATABASE_COUNT).filter_map(|number| Database::new(number.into()).ok());
    other_databases.map(|database| [&database.prefix(), scan.prefix].concat()).collect()
}

/// etcd's locks and elections name their keys `NAME/LEASE`.
fn is_lock_key(key: &[u8], lease: i64) -> bool {
    key.ends_with(format!("/{lease:x}").as_bytes())
}

impl KeyExporter<'_> {
    fn export_keys(
        &self,
        scan: Scan<'_>,
        counts: &mut ExportCounts,
        out: &mut Output,
    ) -> Result<(), CliError> {
        for_each_record(self.state, scan, ScanDetail::Full, |record| {
            let disposition = self.classify(record);
            let is_last_record_of_key = record.resume_position().is_none();
            if is_last_record_of_key {
                counts.record(&disposition, self.now);
            }
            let KeyDisposition::Exported { expires_at, lease } = disposition else { return Ok(()) };
            let expires_at_ms = expires_at.map(|expires_at| expires_at.0.cast_signed());
            out.print_json(&RecordObject::for_export(record, expires_at_ms).with_lease(lease))
        })
    }

    fn classify(&self, record: &TypedRecord) -> KeyDisposition {
        match self.state.expiry(&record.key) {
            Some(Expiry::Never) => KeyDisposition::Exported { expires_at: None, lease: None },
            Some(Expiry::At(expiry)) if expiry > self.state.log_time() => {
                self.classify_expiring_key(expiry, None)
            }
            Some(Expiry::WithSession(name)) => self.classify_session_key(record, name),
            Some(Expiry::At(_)) | None => KeyDisposition::Absent,
        }
    }

    /// Classifies a key that is deleted with a session. etcd leases are stored as sessions too.
    fn classify_session_key(&self, record: &TypedRecord, session_name: &[u8]) -> KeyDisposition {
        let Some(session) = self.state.session(session_name) else { return KeyDisposition::Absent };
        let lease = attached_lease_id(Expiry::WithSession(session_name));
        if lease == NO_LEASE || is_lock_key(&record.key, lease) {
            return KeyDisposition::SessionOwned;
        }
        let timeout = session.timeout.unwrap_or(self.state.settings().session_timeout);
        // An import can attach only strings to a lease.
        let lease = record.collection().is_none().then_some(lease);
        self.classify_expiring_key(session.active_at + timeout, lease)
    }

    fn classify_expiring_key(&self, expiry: LogTime, lease: Option<i64>) -> KeyDisposition {
        let original_expiry = self.restore_time.at_log_time(expiry).wall;
        let expires_at = match self.new_expiry {
            _ if original_expiry > self.now => Some(original_expiry),
            Some(ExpiryPolicy::TimeToLive(ttl)) => {
                Some(WallTime(self.now.0 + ttl.as_millis() as u64))
            }
            Some(_) => None,
            // Only the cluster knows whether the lease was renewed, so the import decides.
            None if lease.is_some() => Some(original_expiry),
            None => return KeyDisposition::Expired,
        };
        KeyDisposition::Exported { expires_at, lease }
    }
}

impl ExportCounts {
    fn record(&mut self, disposition: &KeyDisposition, now: WallTime) {
        match disposition {
            KeyDisposition::Exported { expires_at, .. } => {
                self.exported += 1;
                self.lease_overdue +=
                    u64::from(expires_at.is_some_and(|expires_at| expires_at <= now));
            }
            KeyDisposition::Expired => self.expired += 1,
            KeyDisposition::SessionOwned => self.session_owned += 1,
            KeyDisposition::Absent => {}
        }
    }

    fn print_summary(&self) {
        let format_keys = |count| output::pluralize(count, "key", "keys");
        output::print_note(&format!("{} exported", format_keys(self.exported)));
        if self.lease_overdue > 0 {
            let overdue = format_keys(self.lease_overdue);
            log::warn!(
                "{overdue} will be imported only if the lease was kept alive: see --expired"
            );
        }
        let omissions = [
            (self.expired, "that expired since: to get such keys for an hour, add --expired 1h"),
            (self.session_owned, "of locks, elections or sessions, which nobody would release"),
            (self.in_other_databases, "in other databases of Redis: see --all-databases"),
        ];
        for (count, reason) in omissions {
            if count > 0 {
                log::warn!("left out {} {reason}", format_keys(count));
            }
        }
    }
}
