//! Writes the [change records](crate::kv::changes), which watches read, and feeds the change
//! journal, which keeps the old values of the keys that it *covers*. There are two paths:
//!
//! - Native commands, etcd effects and expirations are recorded immediately. The caller captures
//!   the old version ([`Store::capture_previous`]), modifies the key, and passes that version to
//!   [`Store::record_write`] or [`Store::record_non_write`].
//! - The effects of Redis commands are collected in [`PendingChanges`]. The caller calls
//!   [`Store::save_previous`], modifies the key, and calls [`Store::touch`]. After the entry's last
//!   effect, [`Store::record_effects`] records the result for each key.

use std::collections::BTreeMap;
use std::mem;

use raft_model::Index;

use super::Store;
use super::journal::{ChangeJournal, PreviousVersion};
use crate::kv::Expiry;
use crate::kv::changes::ChangeKind;
use crate::kv::records::Record;
use crate::machine::key::Key;
use crate::machine::sessions::LEASE_PREFIX;

/// The keys that Redis effects have modified in the current entry. A script may write a key a
/// thousand times, and the intermediate values are never visible, so changes are recorded only
/// after the last effect.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingChanges {
    /// The modification made by each effect, in order. This and `previous_versions` are empty
    /// between entries.
    touches: Vec<(Key, TouchKind)>,
    /// For each changed key that the journal covers, its version before its first change in this entry.
    previous_versions: BTreeMap<Key, PreviousVersion>,
}

/// How an effect modified a key. A key's changes are recorded in variant order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum TouchKind {
    Deleted,
    Written,
    ExpiryChanged,
}

impl Store {
    /// Resets the change records for the entry at `index`. `payload` is empty while a leader
    /// executes a request, because the entry isn't encoded yet.
    #[inline(always)]
    pub(crate) fn start_entry(&mut self, index: Index, payload: &[u8]) {
        self.changes.reset(index, payload);
        self.has_started_command = false;
        self.garbage.clear();
    }

    /// Starts an empty journal after the entry `applied`. A node calls this after loading its
    /// state.
    pub fn start_journal(&mut self, applied: Index) {
        self.journal = ChangeJournal::starting_after(applied);
        // A snapshot doesn't record which keys etcd clients have written, but keys attached to
        // leases reveal it.
        for key in self.expiry_index.keys_by_session_prefix(LEASE_PREFIX) {
            self.journal.cover(key);
        }
    }

    /// Captures the version of a key that is about to change, if the journal covers the key.
    #[inline]
    pub(super) fn capture_previous(&self, key: &[u8]) -> PreviousVersion {
        if self.journal.covers(key) {
            PreviousVersion::capture(self.key_version(key))
        } else {
            PreviousVersion::Uncovered
        }
    }

    /// Records a write of a value. `expiry` is `None` if the write didn't set an expiry.
    #[inline(always)]
    pub(super) fn record_write(
        &mut self,
        key: &[u8],
        new_record: Record<&[u8]>,
        expiry: Option<Expiry<'_>>,
        previous: PreviousVersion,
    ) {
        // A new key has no expiry to keep.
        let expiry = expiry.or((new_record.version == 1).then_some(Expiry::Never));
        let kind = if expiry.is_some() { ChangeKind::Put } else { ChangeKind::Replaced };
        let id = self.changes.push_write(key, new_record, expiry);
        self.journal.add(id, key, kind, previous);
    }

    /// Records a removal or an expiry-only change.
    pub(super) fn record_non_write(
        &mut self,
        key: &[u8],
        kind: ChangeKind,
        previous: PreviousVersion,
    ) {
        self.expired_key_count += u64::from(kind.is_expiry());
        let id = self.changes.push_non_write(key, kind);
        self.journal.add(id, key, kind, previous);
    }

    /// Saves the version of a covered key before an effect changes it for the first time in this entry.
    /// [`Store::record_effects`] later gives that version to the journal.
    #[inline]
    pub(super) fn save_previous(&mut self, key: &[u8]) {
        if self.journal.covers(key)
            && !self.pending_changes.previous_versions.contains_key(&Key::new(key))
        {
            self.pending_changes
                .previous_versions
                .insert(Key::new(key), self.capture_previous(key));
        }
    }

    /// Marks a key as modified by an effect, for [`Store::record_effects`].
    #[inline]
    pub(super) fn touch(&mut self, key: &[u8], kind: TouchKind) {
        self.pending_changes.touches.push((Key::new(key), kind));
    }

    /// Takes the [saved](Store::save_previous) version of a key, for the change that is recorded next.
    ///
    /// Leaves [`PreviousVersion::Absent`] in its place: an entry records two changes of a key only if the first one is
    /// a removal.
    pub(super) fn take_previous(&mut self, key: &[u8]) -> PreviousVersion {
        if !self.journal.covers(key) {
            return PreviousVersion::Uncovered;
        }
        let saved = self.pending_changes.previous_versions.get_mut(&Key::new(key));
        // The saved version is missing only if the journal started covering the key after the
        // effect.
        saved.map_or(PreviousVersion::Uncovered, |previous| {
            mem::replace(previous, PreviousVersion::Absent)
        })
    }

    /// Records the net result of this entry's effects in key order: for each key, its deletion, its
    /// final value, or both.
    pub(in crate::kv) fn record_effects(&mut self) {
        self.changes.is_executed = true;
        let mut touches = mem::take(&mut self.pending_changes.touches);
        // Sort by key and then by `TouchKind`, regardless of the order of the effects.
        touches.sort_unstable();
        // For each key, keep at most one deletion, followed by either one write or one expiry
        // change.
        touches.dedup_by(|(key, kind), (earlier_key, earlier_kind)| {
            // A write record includes the expiry.
            let is_implied = kind == earlier_kind || *earlier_kind == TouchKind::Written;
            key == earlier_key && is_implied
        });
        for (key, kind) in touches.drain(..) {
            self.record_touch(key.as_bytes(), kind);
        }
        // Put the empty vector back, so that the next entry reuses its allocation.
        self.pending_changes.touches = touches;
        self.pending_changes.previous_versions.clear();
    }

    /// Records one change of a key. A write is recorded with the value that the key has now.
    fn record_touch(&mut self, key: &[u8], kind: TouchKind) {
        let previous = self.take_previous(key);
        if kind == TouchKind::Deleted {
            return self.record_non_write(key, ChangeKind::Deleted, previous);
        }
        // A later effect may have removed the key. Then this write or expiry was never visible.
        let Some(current) = self.records.get(key) else { return };
        if kind == TouchKind::ExpiryChanged {
            return self.record_non_write(key, ChangeKind::ExpiryChanged, previous);
        }
        // A map is recorded as an empty value.
        let new_record = current.with_value(current.value.bytes());
        let id = self.changes.push_write(key, new_record, Some(self.expiry_index.get(key)));
        self.journal.add(id, key, ChangeKind::Put, previous);
    }
}
