//! Keys as they were read, with the changes of a program on top. What a program has done is then
//! committed in one transaction, if the keys are still as they were read.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft_node::kv::{Action, Comparand, Condition, Lifetime, Operation, Sign};
use raft_node::model::{Index, LogTime};

use super::expiry::Left;

/// A key as it was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) value: Bytes,
    /// The entry that wrote it last.
    pub(crate) mod_index: Index,
    /// The log time at which it expires; `None` if it doesn't expire by time.
    pub(crate) expires_at: Option<LogTime>,
}

/// The keys that were read; `None` stands for an absent one.
pub(crate) type ReadSet = BTreeMap<Bytes, Option<Record>>;

/// Keys that were changed, and aren't committed yet.
pub(crate) type WriteSet = BTreeMap<Bytes, PendingWrite>;

static NO_WRITES: WriteSet = WriteSet::new();

/// A key must be read before the program can go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Missing;

/// The keys that a program sees, with its changes.
#[derive(Debug)]
pub(crate) struct View<'a> {
    read_set: &'a ReadSet,
    /// Log time when they were read.
    now: LogTime,
    /// The wall clock, in milliseconds since 1970.
    pub(crate) wall: i64,
    /// What earlier programs have changed.
    before: &'a WriteSet,
    /// The same with the changes of this program.
    changed: WriteSet,
    /// The keys that must be read before the program can go on.
    pub(crate) missing: Vec<Bytes>,
    /// Whether the program has written something, or seen what an earlier one has changed.
    pub(crate) must_commit: bool,
}

/// A key that a program has changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PendingWrite {
    /// Its value now; `None` if it was deleted.
    value: Option<Bytes>,
    /// Whether the value was written, even if it is the same as before.
    is_written: bool,
    left: Left,
}

impl<'a> View<'a> {
    pub(crate) fn new(read_set: &'a ReadSet, now: LogTime, wall: i64) -> View<'a> {
        View::after(&NO_WRITES, read_set, now, wall)
    }

    /// The same, as earlier programs have left the keys.
    pub(crate) fn after(
        before: &'a WriteSet,
        read_set: &'a ReadSet,
        now: LogTime,
        wall: i64,
    ) -> View<'a> {
        let (changed, missing) = (before.clone(), Vec::new());
        View { read_set, now, wall, before, changed, missing, must_commit: false }
    }

    /// The value of a key, with the changes so far.
    pub(crate) fn get(&mut self, key: &Bytes) -> Result<Option<Bytes>, Missing> {
        match self.changed.get(key) {
            // The reply now depends on an uncommitted write, so it must wait for the commit.
            Some(changed) => {
                self.must_commit = true;
                Ok(changed.value.clone())
            }
            None => Ok(self.read(key)?.map(|record| record.value.clone())),
        }
    }

    /// How long a key that exists still lives; `None` without a limit.
    pub(crate) fn time_left(&mut self, key: &Bytes) -> Result<Option<Duration>, Missing> {
        let changed = self.changed.get(key);
        self.must_commit |= changed.is_some();
        match changed.map(|changed| changed.left) {
            Some(Left::Unlimited | Left::Nothing) => return Ok(None),
            Some(Left::Time(time)) => return Ok(Some(time)),
            Some(Left::Kept) | None => {}
        }
        let now = self.now;
        let expires_at = self.read(key)?.and_then(|record| record.expires_at);
        Ok(expires_at.map(|at| Duration::from_nanos(at.0.saturating_sub(now.0))))
    }

    /// Whether this program has changed this key.
    pub(crate) fn has_changed(&self, key: &Bytes) -> bool {
        self.changed.get(key) != self.before.get(key)
    }

    /// The entry that wrote a key last. If an earlier program has changed it, that entry is still missing.
    pub(crate) fn written_at(&mut self, key: &Bytes) -> Result<Option<Index>, Missing> {
        if self.before.contains_key(key) {
            return Err(Missing);
        }
        Ok(self.read(key)?.map(|record| record.mod_index))
    }

    pub(crate) fn put(&mut self, key: &Bytes, value: Bytes, left: Left) -> Result<(), Missing> {
        if left == Left::Nothing {
            self.get(key)?;
            self.remove(key);
            return Ok(());
        }
        self.must_commit = true;
        // What is kept is what the program has set before, if it has.
        let left = match (left, self.changed.get(key)) {
            (Left::Kept, Some(PendingWrite { value: None, .. })) => Left::Unlimited,
            (Left::Kept, Some(changed)) => changed.left,
            (left, _) => left,
        };
        self.changed
            .insert(key.clone(), PendingWrite { value: Some(value), is_written: true, left });
        Ok(())
    }

    pub(crate) fn remove(&mut self, key: &Bytes) {
        self.must_commit = true;
        let gone = PendingWrite { value: None, is_written: true, left: Left::Unlimited };
        self.changed.insert(key.clone(), gone);
    }

    /// Sets how long a key that exists lives.
    pub(crate) fn set_time_left(&mut self, key: &Bytes, left: Left) -> Result<(), Missing> {
        if left == Left::Nothing {
            self.remove(key);
            return Ok(());
        }
        let value = self.get(key)?;
        self.must_commit = true;
        let is_written = self.changed.get(key).is_some_and(|changed| changed.is_written);
        self.changed.insert(key.clone(), PendingWrite { value, is_written, left });
        Ok(())
    }

    /// Takes back all changes of this program.
    pub(crate) fn undo_all(&mut self) {
        self.changed.clone_from(self.before);
    }

    /// What was changed. Keys that are absent as before don't count.
    pub(crate) fn into_write_set(mut self) -> WriteSet {
        self.changed.retain(|key, changed| {
            changed.value.is_some() || self.read_set.get(key).is_none_or(Option::is_some)
        });
        self.changed
    }

    fn read(&mut self, key: &Bytes) -> Result<Option<&'a Record>, Missing> {
        match self.read_set.get(key) {
            Some(record) => Ok(record.as_ref()),
            None => {
                self.missing.push(key.clone());
                Err(Missing)
            }
        }
    }
}

impl Record {
    /// The condition that the key is still as it was read, also when it expires.
    pub(crate) fn unchanged<'a>(key: &'a Bytes, record: Option<&Record>) -> Condition<'a> {
        let permanent = LogTime(u64::MAX);
        let (mod_index, expires_at) = match record {
            Some(record) => (record.mod_index, record.expires_at.unwrap_or(permanent)),
            None => (Index::ZERO, LogTime(0)),
        };
        Condition { key, sign: Sign::Equal, operand: Comparand::State { mod_index, expires_at } }
    }
}

impl PendingWrite {
    /// The length of the value that is written.
    pub(crate) fn value_bytes(&self) -> usize {
        self.value.as_ref().filter(|_| self.is_written).map_or(0, Bytes::len)
    }

    /// What carries out the change.
    pub(crate) fn action<'a>(&'a self, key: &'a Bytes) -> Action<'a> {
        let Some(value) = &self.value else { return Action::Change(Operation::Delete { key }) };
        let lifetime = match self.left {
            Left::Time(time) => Lifetime::TimeToLive(time),
            _ => Lifetime::Permanent,
        };
        Action::Change(match (self.is_written, self.left) {
            (true, Left::Time(_)) => Operation::PutFor { key, value, lifetime },
            (true, Left::Kept) => return Action::Replace { key, value },
            (true, _) => Operation::Put { key, value },
            (false, _) => Operation::SetLifetime { key, lifetime },
        })
    }
}
