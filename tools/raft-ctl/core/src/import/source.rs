//! What an import needs of the store or the file that it reads.

use std::time::{Duration, SystemTime};

use raft_commands::redis::Database;
use raft_commands::redis::elements::Element;
use raft_state::kv::{KeyRange, MAX_TIME_TO_LIVE, MapKind};

use crate::context::Context;
use crate::error::CliError;

/// A snapshot of another store. An import reads it three times: to check it, to write it, and to compare
/// it. It calls the methods in this order, and the ones in brackets only with `--follow`:
///
/// ```text
/// read, prepare, read, read, [follow], finish, [refresh, read, read]
/// ```
///
/// The last two reads count the new snapshot, and compare it. A comparison that finds a difference
/// reads once more.
pub trait ImportSource {
    /// What messages call the source. This contains no password.
    fn name(&self) -> String;

    /// Passes all items to `sink`, the same ones each time. An error of `sink` ends it at once.
    fn read(&mut self, sink: &mut ItemSink<'_>) -> Result<(), CliError>;

    /// The ranges of the cluster in which the source's keys may lie.
    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(b"")]
    }

    /// Runs after the check, before the first key is written.
    fn prepare(&mut self, _: &Context) -> Result<(), CliError> {
        Ok(())
    }

    /// Applies the changes since the snapshot to the cluster. Once `follower` is stopped, it applies
    /// those made until then, and returns.
    fn follow(&mut self, _: &Context, _: &mut dyn FollowObserver) -> Result<(), CliError> {
        Err(CliError::usage("only a server can be followed"))
    }

    /// Makes the cluster ready for clients. It runs whenever `prepare` has, also after a failure.
    fn finish(&mut self, _: &Context) -> Result<(), CliError> {
        Ok(())
    }

    /// Makes `read` return a new snapshot, for the comparison after `follow`.
    fn refresh(&mut self) -> Result<(), CliError> {
        Ok(())
    }
}

/// The callback that gets the items of a source.
pub(crate) type ItemSink<'a> = dyn FnMut(SourceItem) -> Result<(), CliError> + 'a;

/// Something that a source has found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SourceItem {
    Record(ImportRecord),
    /// What can't be imported, and why. It stops an import without `--skip-unsupported`.
    Unsupported(String),
    /// Something that the operator should know.
    Warning(String),
    /// How far the reading is, in any unit.
    Progress {
        done: u64,
        total: u64,
    },
}

/// A key with its value, or with some of its elements.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImportRecord {
    /// The key as the cluster stores it: with the prefix of its Redis database, if it has one.
    pub(crate) key: Vec<u8>,
    pub(crate) value: RecordValue,
    /// For a collection, only the life in its last part counts.
    pub(crate) expiry: RecordExpiry,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RecordValue {
    String(Vec<u8>),
    Part(CollectionPart),
    /// The key is deleted.
    Absent,
}

/// Some elements of a collection. Its parts follow each other.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CollectionPart {
    pub(crate) kind: MapKind,
    pub(crate) database: Database,
    /// They have passed `elements::check`.
    pub(crate) elements: Vec<Element>,
    /// How many elements the parts before it have. The first part replaces the key.
    pub(crate) offset: u64,
    /// Whether another part follows.
    pub(crate) has_more: bool,
}

/// How long a key lives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RecordExpiry {
    Permanent,
    /// The key expires at this time, in milliseconds since 1970.
    At(i64),
    /// The key ends with this lease of etcd, which the source has opened in the cluster.
    Lease(i64),
}

/// The operator's side of `--follow`.
pub trait FollowObserver {
    /// Whether the operator has asked for the end.
    fn is_stopped(&self) -> bool;

    /// Reports the current lag. A source calls this at least about once a second.
    fn report_lag(&mut self, lag: ReplicationLag);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicationLag {
    /// How much the server has that the cluster lacks.
    pub(crate) behind: u64,
    /// The unit of `behind`, in the plural.
    pub(crate) unit: &'static str,
    /// How many changes were applied so far.
    pub(crate) changes: u64,
}

impl ImportRecord {
    /// The bytes of its value or elements.
    pub(crate) fn value_bytes(&self) -> u64 {
        match &self.value {
            RecordValue::String(value) => value.len() as u64,
            RecordValue::Part(part) => part.fields().map(|field| field.len() as u64).sum(),
            RecordValue::Absent => 0,
        }
    }

    /// Whether it is the first record of its key.
    pub(crate) fn is_first(&self) -> bool {
        !matches!(&self.value, RecordValue::Part(part) if part.offset > 0)
    }

    /// Whether it is the last record of its key.
    pub(crate) fn is_last(&self) -> bool {
        !matches!(&self.value, RecordValue::Part(part) if part.has_more)
    }
}

impl CollectionPart {
    /// The words of all its elements.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &[u8]> {
        self.elements.iter().flatten().map(|field| &field[..])
    }
}

impl RecordExpiry {
    /// The life of a key that has expired long ago.
    pub(crate) const EXPIRED: RecordExpiry = RecordExpiry::At(0);

    /// `expires_at_ms` is in milliseconds since 1970. Without one, the key is permanent.
    pub(crate) fn from_unix_ms(expires_at_ms: Option<i64>) -> RecordExpiry {
        expires_at_ms.map_or(RecordExpiry::Permanent, RecordExpiry::At)
    }

    /// The life that ends after this time from now.
    pub(crate) fn after(ttl: Duration) -> RecordExpiry {
        RecordExpiry::At(now_ms().saturating_add(saturating_millis(ttl)))
    }

    /// The time until the deadline, if there is one. It is cut to the longest that the cluster allows.
    pub(crate) fn ttl(self) -> Option<Duration> {
        let RecordExpiry::At(expires_at_ms) = self else { return None };
        let remaining_ms = expires_at_ms.saturating_sub(now_ms()).max(0);
        Some(Duration::from_millis(remaining_ms.cast_unsigned()).min(MAX_TIME_TO_LIVE))
    }

    pub(crate) fn is_expired(self) -> bool {
        self.ttl() == Some(Duration::ZERO)
    }
}

/// The wall clock, in milliseconds since 1970.
pub(crate) fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, saturating_millis)
}

fn saturating_millis(duration: Duration) -> i64 {
    duration.as_millis().try_into().unwrap_or(i64::MAX)
}
