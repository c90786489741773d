//! `backup export`: print the keys of an archived moment, so that `import` can put them back.

use raft_archive::{Moment, Restored, WallTime};
use raft_commands::etcd::lease_of;
use raft_commands::redis::typed_scan::{Detail, TypedRecord};
use raft_commands::redis::{DATABASES, Database};
use raft_ctl_args::ArchivedKeysArgs;
use raft_model::LogTime;
use raft_state::kv::{KeyEnd, Lifetime, Scan, State};

use super::Archive;
use super::restore::replay;
use crate::archive::wall_time;
use crate::commands::scan::{RecordObject, scan_of};
use crate::commands::snapshot::state::each_record;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Output};

/// The lease id of a key that has none.
const NO_LEASE: i64 = 0;

/// A replayed state.
struct Past<'a> {
    state: &'a State,
    moment: Moment,
    /// The start of the export. A collection must not expire between two of its records.
    now: WallTime,
    /// How long the keys live that have expired since, if they are wanted.
    new_lifetime: Option<Lifetime>,
}

/// What the export does with a key.
enum Fate {
    Printed {
        deadline: Option<WallTime>,
        lease: Option<i64>,
    },
    /// It has expired between the moment and now.
    Expired,
    /// It belongs to a session or is a lock. If it came back, nobody would release it.
    Owned,
    /// It had expired at the moment, and only awaited its deletion.
    Absent,
}

/// Numbers of keys.
#[derive(Default)]
struct Counts {
    printed: u64,
    /// Printed with a lease that has ended unless it was renewed.
    overdue: u64,
    expired: u64,
    owned: u64,
    in_other_databases: u64,
}

pub(super) fn run(args: &ArchivedKeysArgs, out: &mut Output) -> Result<Exit, CliError> {
    let scan = scan_of(&args.keys)?;
    let archive = Archive::open(&args.archive)?;
    let (replayer, Restored { moment, .. }) = replay(&archive, args.end.until, None)?;
    let state = replayer.machine.store().expect("it has replayed the store");
    let past = Past { state, moment, now: wall_time(), new_lifetime: args.expired };
    let mut counts = Counts::default();
    past.print(scan, &mut counts, out)?;
    for prefix in prefixes_in_other_databases(scan) {
        let keys = state.range(&prefix).take_while(|(key, _item)| key.starts_with(&prefix)).count();
        if args.all_databases && keys > 0 {
            past.print(Scan { prefix: &prefix, ..scan }, &mut counts, out)?;
        } else {
            counts.in_other_databases += keys as u64;
        }
    }
    out.flush()?;
    counts.report();
    Ok(Exit::Done)
}

/// Empty unless the scan is for a whole prefix in database 0. One without a prefix covers all databases.
fn prefixes_in_other_databases(scan: Scan<'_>) -> Vec<Vec<u8>> {
    let is_range = !scan.from.is_empty() || !scan.to.is_empty();
    if is_range || Database::of(scan.prefix) != Some(Database::default()) {
        return Vec::new();
    }
    let others = (1..DATABASES).filter_map(|number| Database::new(number.into()).ok());
    others.map(|database| [&database.prefix(), scan.prefix].concat()).collect()
}

/// etcd's locks and elections name their keys `NAME/LEASE`.
fn is_lock(key: &[u8], lease: i64) -> bool {
    key.ends_with(format!("/{lease:x}").as_bytes())
}

impl Past<'_> {
    fn print(&self, scan: Scan<'_>, counts: &mut Counts, out: &mut Output) -> Result<(), CliError> {
        each_record(self.state, scan, Detail::All, |record| {
            let fate = self.fate(record);
            let is_last_of_key = record.resume().is_none();
            if is_last_of_key {
                counts.add(&fate, self.now);
            }
            let Fate::Printed { deadline, lease } = fate else { return Ok(()) };
            let expires_at_ms = deadline.map(|deadline| deadline.0.cast_signed());
            out.json(&RecordObject::for_export(record, expires_at_ms).with_lease(lease))
        })
    }

    fn fate(&self, record: &TypedRecord) -> Fate {
        match self.state.key_end(&record.key) {
            Some(KeyEnd::Never) => Fate::Printed { deadline: None, lease: None },
            Some(KeyEnd::At(end)) if end > self.state.log_time() => self.fate_until(end, None),
            Some(KeyEnd::WithSession(name)) => self.fate_in_session(record, name),
            Some(KeyEnd::At(_)) | None => Fate::Absent,
        }
    }

    fn fate_in_session(&self, record: &TypedRecord, name: &[u8]) -> Fate {
        let Some(session) = self.state.session(name) else { return Fate::Absent };
        let lease = lease_of(KeyEnd::WithSession(name));
        if lease == NO_LEASE || is_lock(&record.key, lease) {
            return Fate::Owned;
        }
        let timeout = session.timeout.unwrap_or(self.state.settings().session_timeout);
        // An import can attach only strings to a lease.
        let lease = record.collection().is_none().then_some(lease);
        self.fate_until(session.active_at + timeout, lease)
    }

    fn fate_until(&self, end: LogTime, lease: Option<i64>) -> Fate {
        let original = self.moment.at(end).wall;
        let deadline = match self.new_lifetime {
            _ if original > self.now => Some(original),
            Some(Lifetime::TimeToLive(time)) => {
                Some(WallTime(self.now.0 + time.as_millis() as u64))
            }
            Some(_) => None,
            // Only the cluster knows whether the lease was renewed, so the import decides.
            None if lease.is_some() => Some(original),
            None => return Fate::Expired,
        };
        Fate::Printed { deadline, lease }
    }
}

impl Counts {
    fn add(&mut self, fate: &Fate, now: WallTime) {
        match fate {
            Fate::Printed { deadline, .. } => {
                self.printed += 1;
                self.overdue += u64::from(deadline.is_some_and(|deadline| deadline <= now));
            }
            Fate::Expired => self.expired += 1,
            Fate::Owned => self.owned += 1,
            Fate::Absent => {}
        }
    }

    fn report(&self) {
        let keys = |count| output::counted(count, "key", "keys");
        output::note(&format!("{} exported", keys(self.printed)));
        if self.overdue > 0 {
            let overdue = keys(self.overdue);
            log::warn!(
                "{overdue} will be imported only if the lease was kept alive: see --expired"
            );
        }
        let omissions = [
            (self.expired, "that expired since: to get such keys for an hour, add --expired 1h"),
            (self.owned, "of locks, elections or sessions, which nobody would release"),
            (self.in_other_databases, "in other databases of Redis: see --all-databases"),
        ];
        for (count, reason) in omissions {
            if count > 0 {
                log::warn!("left out {} {reason}", keys(count));
            }
        }
    }
}
