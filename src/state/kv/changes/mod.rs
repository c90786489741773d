//! Change records. The store records one [`Change`] for every modification of a key, whatever
//! caused it. Watches, etcd long polls, connections from gates and the [change
//! journal](super::store::journal) all read these records.
//!
//! A [`Change`] is only a view for readers. The store collects the changes of the current entry in
//! a compact form ([`packed`]), and the node then moves them to its history of recent entries
//! (`batch.rs`).
//!
//! Change records exist only in memory. They aren't replicated state, and are never persisted or
//! sent.

mod batch;
mod packed;

use std::borrow::Cow;

use raft_model::Index;

pub use self::batch::{BatchChanges, ChangeBuffer};
pub(crate) use self::packed::EntryChanges;
use super::value::ValueRef;
use super::{DetailedEvent, Event, EventKind, Expiry, WriteDetails};

/// One change to one key.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// The position of the change in the log.
    pub id: ChangeId,
    /// The changed key.
    pub key: &'a [u8],
    /// What happened to the key.
    pub kind: ChangeKind,
    /// The key after the change, if the change [is a write](ChangeKind::is_write).
    pub new_version: Option<KeyVersion<'a>>,
    /// Whether the write was an increment. The change journal doesn't preserve this flag.
    pub is_increment: bool,
}

/// Identifies a change. Ids sort in the order in which the changes were made.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ChangeId {
    /// The index of the entry that made the change.
    pub index: Index,
    /// The position among that entry's changes.
    pub(crate) position: u32,
}

/// What happened to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// The key's value and expiry were set.
    Put,
    /// The key's value was set, and its expiry was kept. The record reports [`Expiry::Never`],
    /// because recording the actual expiry would cost every increment a lookup.
    Replaced,
    /// Only the key's expiry changed. Watches don't report this.
    ExpiryChanged,
    /// A command deleted the key individually.
    Deleted,
    /// A command deleted a range that contained the key.
    DeletedWithRange,
    /// The key's TTL had elapsed or its session had ended, and the entry deleted it before running
    /// its command.
    ExpiredBefore,
    /// Like `ExpiredBefore`, but the entry deleted the key after running its command.
    ExpiredAfter,
}

/// A key's value and metadata at some revision.
#[derive(Clone, Copy, Debug)]
pub struct KeyVersion<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: ValueRef<'a>,
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The index of the entry that last wrote the key.
    pub mod_index: Index,
    /// The index of the entry that created the key.
    pub create_index: Index,
    /// When the key expires.
    pub expiry: Expiry<'a>,
}

impl ChangeId {
    /// The lowest possible id of a change made by the entry at `index`.
    pub(crate) const fn first_in_entry(index: Index) -> ChangeId {
        ChangeId { index, position: 0 }
    }
}

impl ChangeKind {
    /// Whether the key's value was set.
    pub const fn is_write(self) -> bool {
        matches!(self, ChangeKind::Put | ChangeKind::Replaced)
    }

    /// Whether the key was deleted because its TTL elapsed or its session ended.
    pub const fn is_expiry(self) -> bool {
        matches!(self, ChangeKind::ExpiredBefore | ChangeKind::ExpiredAfter)
    }

    /// Whether the key is absent afterwards.
    pub const fn is_removal(self) -> bool {
        !self.is_write() && !matches!(self, ChangeKind::ExpiryChanged)
    }
}

impl<'a> Change<'a> {
    /// Converts the change to a watch event, or returns `None` if watches don't report it.
    pub fn to_event(&self) -> Option<DetailedEvent<'a>> {
        let kind = match self.kind {
            ChangeKind::Put | ChangeKind::Replaced => {
                let new_version = self.new_version.expect("a write records the new version");
                let value = Cow::Borrowed(new_version.value.bytes());
                EventKind::Put { version: new_version.version, value }
            }
            ChangeKind::Deleted | ChangeKind::DeletedWithRange => EventKind::Deleted,
            ChangeKind::ExpiredBefore | ChangeKind::ExpiredAfter => EventKind::Expired,
            ChangeKind::ExpiryChanged => return None,
        };
        let written = self.new_version.map(|new_version| WriteDetails {
            created: new_version.create_index,
            // A `Replaced` record doesn't contain the expiry.
            end: (self.kind == ChangeKind::Put).then_some(new_version.expiry),
        });
        let event = Event { index: self.id.index, key: self.key, kind };
        Some(DetailedEvent { event, written })
    }
}
