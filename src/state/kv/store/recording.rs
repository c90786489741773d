//! Where the store writes the [record of changes](crate::kv::changes), which watches read, and feeds the journal,
//! which keeps the old values of the keys that it *covers*. There are two ways:
//!
//! - A plain command, an effect of etcd and an expiry are recorded at once. The caller saves the old version
//!   ([`Store::before_change`]), changes the key, and passes that version to [`Store::record_write`] or
//!   [`Store::record`].
//! - The effects of Redis commands are collected in [`Unrecorded`]. The caller calls [`Store::remember_before`],
//!   changes the key, and calls [`Store::touch`]. After the entry's last effect, [`Store::record_effects`] records
//!   the result for each key.

use std::collections::BTreeMap;
use std::mem;

use raft_model::Index;

use super::Store;
use super::journal::{Before, Journal};
use crate::kv::KeyEnd;
use crate::kv::changes::ChangeKind;
use crate::kv::records::Record;
use crate::machine::key::Key;
use crate::machine::sessions::LEASE_PREFIX;

/// The keys that the effects of Redis commands have changed in the present entry. A script may write a key a
/// thousand times, and nobody sees the values in between. So they are recorded when the effects end.
#[derive(Clone, Debug, Default)]
pub(super) struct Unrecorded {
    /// What each effect has done, in their order. Between two entries this and `before` are empty.
    touches: Vec<(Key, Touch)>,
    /// For each changed key that the journal covers, its version before its first change in this entry.
    before: BTreeMap<Key, Before>,
}

/// What an effect has done to a key. A key's changes are recorded in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Touch {
    Deleted,
    Written,
    ExpiryChanged,
}

impl Store {
    /// Clears the record of the previous entry, and begins that of the entry `index`. `payload` is empty while
    /// a leader executes a request, because the entry isn't encoded yet.
    pub(crate) fn begin_entry(&mut self, index: Index, payload: &[u8]) {
        self.changes.begin(index, payload);
        self.has_begun_work = false;
        self.garbage.clear();
    }

    /// Begins an empty journal after this entry, as a node does with the state that it has loaded.
    pub fn begin_journal(&mut self, applied: Index) {
        self.journal = Journal::after(applied);
        // A snapshot doesn't say where the clients of etcd have written, but their leases do.
        for key in self.expirations.of_sessions_with_prefix(LEASE_PREFIX) {
            self.journal.cover(key);
        }
    }

    /// What the journal needs of a key that is about to change.
    #[inline]
    pub(super) fn before_change(&self, key: &[u8]) -> Before {
        if self.journal.covers(key) { Before::of(self.version_of(key)) } else { Before::Uncovered }
    }

    /// Records that a key got a value. `end` is `None` if the write has not set an expiry.
    #[inline]
    pub(super) fn record_write(
        &mut self,
        key: &[u8],
        written: Record<&[u8]>,
        end: Option<KeyEnd<'_>>,
        before: Before,
    ) {
        // A new key has no expiry to keep.
        let end = end.or((written.version == 1).then_some(KeyEnd::Never));
        let kind = if end.is_some() { ChangeKind::Put } else { ChangeKind::Replaced };
        let id = self.changes.push_write(key, written, end);
        self.journal.add(id, key, kind, before);
    }

    /// Records a removal, or a change of the expiry alone.
    pub(super) fn record(&mut self, key: &[u8], kind: ChangeKind, before: Before) {
        self.expired_keys += u64::from(kind.is_expiry());
        let id = self.changes.push_other(key, kind);
        self.journal.add(id, key, kind, before);
    }

    /// Saves the version of a covered key before an effect changes it for the first time in this entry.
    /// [`Store::record_effects`] later gives that version to the journal.
    #[inline]
    pub(super) fn remember_before(&mut self, key: &[u8]) {
        if self.journal.covers(key) && !self.unrecorded.before.contains_key(&Key::new(key)) {
            self.unrecorded.before.insert(Key::new(key), self.before_change(key));
        }
    }

    /// Notes that an effect has changed this key, for [`Store::record_effects`].
    #[inline]
    pub(super) fn touch(&mut self, key: &[u8], touch: Touch) {
        self.unrecorded.touches.push((Key::new(key), touch));
    }

    /// Takes the [saved](Store::remember_before) version of a key, for the change that is recorded next.
    ///
    /// Leaves [`Before::Absent`] in its place: an entry records two changes of a key only if the first one is
    /// a removal.
    pub(super) fn take_before(&mut self, key: &[u8]) -> Before {
        if !self.journal.covers(key) {
            return Before::Uncovered;
        }
        let remembered = self.unrecorded.before.get_mut(&Key::new(key));
        // It is missing only if the journal has begun to cover the key after the effect.
        remembered.map_or(Before::Uncovered, |before| mem::replace(before, Before::Absent))
    }

    /// Records what the effects of this entry have done, in the order of the keys: for each one its deletion,
    /// or the value that it ends with, or both.
    pub(in crate::kv) fn record_effects(&mut self) {
        self.changes.is_executed = true;
        let mut touches = mem::take(&mut self.unrecorded.touches);
        // This orders them by key, and those of one key as `Touch` is ordered, whichever came first.
        touches.sort_unstable();
        // For each key, keep at most one deletion, followed by either one write or one change of the expiry.
        touches.dedup_by(|(key, touch), (earlier_key, earlier_touch)| {
            // The record of a write has the expiry, too.
            let is_implied = touch == earlier_touch || *earlier_touch == Touch::Written;
            key == earlier_key && is_implied
        });
        for (key, touch) in touches.drain(..) {
            self.record_touch(key.bytes(), touch);
        }
        // The empty vector goes back, so that the next entry reuses its allocation.
        self.unrecorded.touches = touches;
        self.unrecorded.before.clear();
    }

    /// Records one change of a key. A write is recorded with the value that the key has now.
    fn record_touch(&mut self, key: &[u8], touch: Touch) {
        let before = self.take_before(key);
        if touch == Touch::Deleted {
            return self.record(key, ChangeKind::Deleted, before);
        }
        // A later effect may have removed the key. Then this write or expiry was never visible.
        let Some(present) = self.map.get(key) else { return };
        if touch == Touch::ExpiryChanged {
            return self.record(key, ChangeKind::ExpiryChanged, before);
        }
        // A map shows as an empty value.
        let written = present.with(present.value.bytes());
        let id = self.changes.push_write(key, written, Some(self.expirations.get(key)));
        self.journal.add(id, key, ChangeKind::Put, before);
    }
}
