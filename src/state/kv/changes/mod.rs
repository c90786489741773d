//! The record of changes. The store writes one [`Change`] for each change of a key, whoever makes it.
//! Watches, polls, the links of gates and the [journal](super::store::journal) all read these.
//!
//! A [`Change`] is only a view for readers. The store collects the changes of the present entry in a compact form
//! ([`packed`]), and a node then moves them to its history of recent entries (`batch.rs`).
//!
//! The record isn't replicated state, and is never stored or sent: it exists only in memory.

mod batch;
mod packed;

use std::borrow::Cow;

use raft_model::Index;

pub use self::batch::{BatchChanges, ChangeBuffer};
pub(crate) use self::packed::EntryChanges;
use super::value::ValueRef;
use super::{DetailedEvent, Event, EventKind, Expiry, WriteDetails};

/// One change of one key.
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
    /// Whether the write has added to a number. The journal doesn't keep this.
    pub is_increment: bool,
}

/// Identifies a change. Ids are in the order in which the changes were made.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ChangeId {
    /// The entry that made it.
    pub index: Index,
    /// Its place in the record of that entry.
    pub(crate) position: u32,
}

/// What has happened to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// It got a value and an expiry.
    Put,
    /// It got another value and kept its expiry. The record doesn't know that expiry, which would cost each
    /// increment a look-up, and shows [`Expiry::Never`].
    Replaced,
    /// It got another expiry and kept its value. Watches don't report that.
    ExpiryChanged,
    /// A command named it and deleted it.
    Deleted,
    /// A command deleted a range that had it.
    DeletedWithRange,
    /// Its time to live or its session had ended, and the entry deleted it before running its command.
    ExpiredBefore,
    /// Like `ExpiredBefore`, but the entry deleted it after running its command.
    ExpiredAfter,
}

/// A key at some revision.
#[derive(Clone, Copy, Debug)]
pub struct KeyVersion<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Its value in this version.
    pub value: ValueRef<'a>,
    /// How often the key was written since it was created.
    pub version: u64,
    /// The entry that wrote it last.
    pub mod_index: Index,
    /// The entry that created it.
    pub create_index: Index,
    /// When it expires.
    pub expiry: Expiry<'a>,
}

impl ChangeId {
    /// The lowest id that a change of this entry can have.
    pub(crate) const fn first_in_entry(index: Index) -> ChangeId {
        ChangeId { index, position: 0 }
    }
}

impl ChangeKind {
    /// Whether the key got a value.
    pub const fn is_write(self) -> bool {
        matches!(self, ChangeKind::Put | ChangeKind::Replaced)
    }

    /// Whether the key's time to live or its session has ended.
    pub const fn is_expiry(self) -> bool {
        matches!(self, ChangeKind::ExpiredBefore | ChangeKind::ExpiredAfter)
    }

    /// Whether the key is absent afterwards.
    pub const fn is_removal(self) -> bool {
        !self.is_write() && !matches!(self, ChangeKind::ExpiryChanged)
    }
}

impl<'a> Change<'a> {
    /// What a watch reports of it, if anything.
    pub fn to_event(&self) -> Option<DetailedEvent<'a>> {
        let kind = match self.kind {
            ChangeKind::Put | ChangeKind::Replaced => {
                let written = self.new_version.expect("a write tells the new version");
                let value = Cow::Borrowed(written.value.bytes());
                EventKind::Put { version: written.version, value }
            }
            ChangeKind::Deleted | ChangeKind::DeletedWithRange => EventKind::Deleted,
            ChangeKind::ExpiredBefore | ChangeKind::ExpiredAfter => EventKind::Expired,
            ChangeKind::ExpiryChanged => return None,
        };
        let written = self.new_version.map(|written| WriteDetails {
            created: written.create_index,
            // The record of a `Replaced` doesn't know the expiry.
            end: (self.kind == ChangeKind::Put).then_some(written.expiry),
        });
        let event = Event { index: self.id.index, key: self.key, kind };
        Some(DetailedEvent { event, written })
    }
}
