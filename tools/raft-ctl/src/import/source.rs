//! What an import needs of the store or the file that it reads.

use std::time::{Duration, SystemTime};

use raft_node::kv::{KeyRange, MAX_TIME_TO_LIVE, MapKind};
use raft_node::redis::Database;
use raft_node::redis::elements::Element;

use crate::context::Context;
use crate::error::CliError;

/// A snapshot of another store. An import reads it to check it, to write it, and to compare it.
pub(crate) trait Source {
    /// What messages call it. It has no password.
    fn name(&self) -> String;

    /// Passes on all items, the same ones each time. Returns at once with an error of `sink`.
    fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError>;

    /// Where in the cluster its keys may be.
    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(b"")]
    }

    /// Runs after the check, before the first key is written.
    fn prepare(&mut self, _: &Context) -> Result<(), CliError> {
        Ok(())
    }

    /// Applies the changes since the snapshot to the cluster. Once `follower` is stopped, it applies
    /// those made until then, and returns.
    fn follow(&mut self, _: &Context, _: &mut dyn Follower) -> Result<(), CliError> {
        Err(CliError::usage("only a server can be followed"))
    }

    /// Makes the cluster ready for clients. It runs whenever `prepare` has, also after a failure.
    fn finish(&mut self, _: &Context) -> Result<(), CliError> {
        Ok(())
    }

    /// Has `read` take a new snapshot, for the comparison after `follow`.
    fn refresh(&mut self) -> Result<(), CliError> {
        Ok(())
    }
}

pub(crate) type Sink<'a> = dyn FnMut(Item) -> Result<(), CliError> + 'a;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Item {
    Record(Record),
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
pub(crate) struct Record {
    /// As in the cluster: with the prefix of its database.
    pub(crate) key: Vec<u8>,
    pub(crate) value: Value,
    /// Of a collection, that of its last part counts.
    pub(crate) life: Life,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Value {
    String(Vec<u8>),
    Part(Part),
    /// The key is deleted.
    Absent,
}

/// Some elements of a collection. Its parts follow each other.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Part {
    pub(crate) kind: MapKind,
    pub(crate) database: Database,
    /// They have passed `elements::check`.
    pub(crate) elements: Vec<Element>,
    /// How many elements the parts before it have. The first part replaces the key.
    pub(crate) offset: u64,
    /// Whether another part follows.
    pub(crate) more: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Life {
    Permanent,
    /// The key expires at this time, in milliseconds since 1970.
    Until(i64),
    /// The key ends with this lease of etcd, which the source has opened in the cluster.
    Lease(i64),
}

/// The operator's side of `--follow`.
pub(crate) trait Follower {
    /// Whether the operator has asked for the end.
    fn is_stopped(&self) -> bool;

    /// Takes the present lag, about once a second or more often.
    fn report(&mut self, lag: Lag);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Lag {
    /// How much the server has that the cluster lacks.
    pub(crate) behind: u64,
    /// The unit of `behind`, in the plural.
    pub(crate) unit: &'static str,
    /// How many changes were applied so far.
    pub(crate) changes: u64,
}

impl Record {
    /// The bytes of its value or elements.
    pub(crate) fn bytes(&self) -> u64 {
        match &self.value {
            Value::String(value) => value.len() as u64,
            Value::Part(part) => part.elements.iter().flatten().map(|it| it.len() as u64).sum(),
            Value::Absent => 0,
        }
    }

    /// Whether it is the first record of its key.
    pub(crate) fn is_first(&self) -> bool {
        !matches!(&self.value, Value::Part(part) if part.offset > 0)
    }

    /// Whether it is the last record of its key.
    pub(crate) fn is_last(&self) -> bool {
        !matches!(&self.value, Value::Part(part) if part.more)
    }
}

impl Life {
    /// The life that ends after this time.
    pub(crate) fn after(time: Duration) -> Life {
        Life::Until(now_ms().saturating_add(time.as_millis().try_into().unwrap_or(i64::MAX)))
    }

    /// The time to live from now on, if it has one: at most what the cluster allows.
    pub(crate) fn left(self) -> Option<Duration> {
        let Life::Until(end) = self else { return None };
        let left = end.saturating_sub(now_ms()).try_into().unwrap_or(0);
        Some(Duration::from_millis(left).min(MAX_TIME_TO_LIVE))
    }

    pub(crate) fn is_over(self) -> bool {
        self.left() == Some(Duration::ZERO)
    }
}

/// The wall clock, in milliseconds since 1970.
pub(crate) fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |it| it.as_millis().try_into().unwrap_or(i64::MAX))
}
