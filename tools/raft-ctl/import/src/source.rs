//! The interface between an import and the store or file that it reads.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raft_commands::redis::Database;
use raft_commands::redis::elements::Element;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_state::kv::{KeyRange, MAX_TIME_TO_LIVE, MapKind};

use super::guard::WriteGuard;

/// A snapshot of another store. An import reads the snapshot three times: to validate it, to write
/// it to the cluster, and to compare it with the cluster. The import calls the methods in this
/// order, and the ones in brackets only with `--follow`:
///
/// ```text
/// read, prepare, read, read, [follow], finish, [refresh, read, read]
/// ```
///
/// The last two reads count the new snapshot, and compare it. A comparison that finds a difference
/// reads once more.
pub trait ImportSource {
    /// The name to use in messages. It contains no password.
    fn name(&self) -> String;

    /// Passes all items to `sink`, the same items on every call. Stops as soon as `sink` returns an
    /// error.
    fn read(&mut self, sink: &mut ItemSink<'_>) -> Result<(), CliError>;

    /// The cluster's key ranges that the source's keys may fall into.
    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(b"")]
    }

    /// Whether `--follow` postpones the TTLs of this kind of source.
    fn postpones_ttls(&self) -> bool {
        false
    }

    /// Runs after the check, before the first key is written.
    fn prepare(&mut self, _: &Context) -> Result<(), CliError> {
        Ok(())
    }

    /// Applies the changes since the snapshot to the cluster. Once the observer is stopped, it
    /// applies the changes made up to that point, and returns.
    fn follow(
        &mut self,
        _: &Context,
        _: &Arc<WriteGuard>,
        _: &mut dyn FollowObserver,
    ) -> Result<(), CliError> {
        Err(CliError::usage("only a server can be followed"))
    }

    /// Makes the cluster ready for clients. It always runs if `prepare` ran, even after a failure.
    fn finish(&mut self, _: &Context, _: &WriteGuard) -> Result<(), CliError> {
        Ok(())
    }

    /// Makes `read` return a new snapshot, for the comparison after `follow`.
    fn refresh(&mut self) -> Result<(), CliError> {
        Ok(())
    }
}

/// The callback that receives a source's items.
pub(crate) type ItemSink<'a> = dyn FnMut(SourceItem) -> Result<(), CliError> + 'a;

/// An item that a source yields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SourceItem {
    Record(ImportRecord),
    /// Describes something that can't be imported. It aborts the import unless `--skip-unsupported`
    /// is given.
    Unsupported(String),
    /// A warning for the operator.
    Warning(String),
    /// Read progress, in an arbitrary unit.
    Progress {
        position: u64,
        total: u64,
    },
}

/// A key with its value, or with some of its elements.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImportRecord {
    /// The key as the cluster stores it: with the prefix of its Redis database, if it has one.
    pub(crate) key: Vec<u8>,
    pub(crate) value: RecordValue,
    /// For a collection, only the expiry of the last part applies.
    pub(crate) expiry: RecordExpiry,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RecordValue {
    String(Vec<u8>),
    Part(CollectionPart),
    /// The key is deleted.
    Absent,
}

/// Some of a collection's elements. The parts of a collection are consecutive records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CollectionPart {
    pub(crate) kind: MapKind,
    pub(crate) database: Database,
    /// Already checked by `elements::validate`.
    pub(crate) elements: Vec<Element>,
    /// The number of elements in earlier parts. The first part replaces the key.
    pub(crate) offset: u64,
    /// Whether another part follows.
    pub(crate) has_more: bool,
}

/// When an imported key expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RecordExpiry {
    Permanent,
    /// The key expires at this Unix time in milliseconds.
    At(i64),
    /// Like `At`, for a TTL that the operator has chosen. An earlier run gave an earlier time.
    Chosen(i64),
    /// The key expires with this etcd lease, which the source has created in the cluster.
    Lease(i64),
}

/// Receives lag reports during `--follow`, and signals when to stop.
pub trait FollowObserver {
    /// Whether the operator has requested a stop.
    fn is_stopped(&self) -> bool;

    /// Reports the current lag. A source calls this at least about once a second.
    fn report_lag(&mut self, lag: ReplicationLag);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicationLag {
    /// How far the cluster is behind the source.
    pub(crate) behind: u64,
    /// The unit of `behind`, in the plural.
    pub(crate) unit: &'static str,
    /// How many changes were applied so far.
    pub(crate) change_count: u64,
}

impl ImportRecord {
    /// Returns the total size of the value or elements.
    pub(crate) fn value_bytes(&self) -> u64 {
        match &self.value {
            RecordValue::String(value) => value.len() as u64,
            RecordValue::Part(part) => part.fields().map(|field| field.len() as u64).sum(),
            RecordValue::Absent => 0,
        }
    }

    /// Whether this is the first record of its key.
    pub(crate) fn is_first_of_key(&self) -> bool {
        !matches!(&self.value, RecordValue::Part(part) if part.offset > 0)
    }

    /// Whether this is the last record of its key.
    pub(crate) fn is_last_of_key(&self) -> bool {
        !matches!(&self.value, RecordValue::Part(part) if part.has_more)
    }
}

impl CollectionPart {
    /// Iterates over the fields of all elements.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &[u8]> {
        self.elements.iter().flatten().map(|field| &field[..])
    }
}

impl RecordExpiry {
    /// An expiry time that has long passed.
    pub(crate) const EXPIRED: RecordExpiry = RecordExpiry::At(0);

    /// Converts an optional Unix time in milliseconds. `None` means that the key is permanent.
    pub(crate) fn from_unix_ms(expires_at_ms: Option<i64>) -> RecordExpiry {
        expires_at_ms.map_or(RecordExpiry::Permanent, RecordExpiry::At)
    }

    /// Returns the expiry that is `ttl` from now.
    pub(crate) fn after(ttl: Duration) -> RecordExpiry {
        RecordExpiry::Chosen(now_ms().saturating_add(saturating_millis(ttl)))
    }

    /// Returns the remaining TTL, if any, clamped to the maximum that the cluster allows.
    pub(crate) fn ttl(self) -> Option<Duration> {
        let (RecordExpiry::At(expires_at_ms) | RecordExpiry::Chosen(expires_at_ms)) = self else {
            return None;
        };
        let remaining_ms = expires_at_ms.saturating_sub(now_ms()).max(0);
        Some(Duration::from_millis(remaining_ms.cast_unsigned()).min(MAX_TIME_TO_LIVE))
    }

    pub(crate) fn is_expired(self) -> bool {
        self.ttl() == Some(Duration::ZERO)
    }
}

/// Returns the current Unix time in milliseconds.
pub(crate) fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, saturating_millis)
}

fn saturating_millis(duration: Duration) -> i64 {
    duration.as_millis().try_into().unwrap_or(i64::MAX)
}
