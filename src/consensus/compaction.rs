//! Snapshot retention and log compaction (dissertation, chapter 5).

use raft_model::{Index, LogId, SnapshotId, Time};

use super::core::{Raft, Role};
use super::event::Event;
use super::interface::Output;
use super::progress::ProgressState;

/// The number of snapshots retained in addition to any being sent: the newest, and a fallback in
/// case the newest is corrupt.
const RETAINED_SNAPSHOT_COUNT: usize = 2;

/// The intact snapshots on disk, and the last compaction request.
#[derive(Clone, Debug)]
pub(super) struct SnapshotRetention {
    /// Sorted newest first.
    retained: Vec<SnapshotId>,
    /// Whether there are other snapshot files, which may be deleted.
    has_obsolete_files: bool,
    /// Whether there is a corrupt snapshot. Its file is kept until a later one is intact,
    /// since it may be the only copy of the data.
    has_corrupt_file: bool,
    last_compaction: Option<CompactionRequest>,
}

/// The arguments and time of an `Output::Compact`.
#[derive(Clone, Copy, Debug)]
struct CompactionRequest {
    /// Entries after this index must never be removed.
    max_index: Index,
    /// Peers still need the entries after this index, so they are removed only if the log is too
    /// large.
    preferred_index: Index,
    requested_at: Time,
}

impl SnapshotRetention {
    pub(super) const fn new(retained: Vec<SnapshotId>) -> SnapshotRetention {
        SnapshotRetention {
            retained,
            has_obsolete_files: false,
            has_corrupt_file: false,
            last_compaction: None,
        }
    }

    pub(super) fn retained(&self) -> &[SnapshotId] {
        &self.retained
    }

    pub(super) fn newest(&self) -> Option<SnapshotId> {
        self.retained.first().copied()
    }

    pub(super) fn contains(&self, snapshot: &SnapshotId) -> bool {
        self.retained.contains(snapshot)
    }

    pub(super) fn add(&mut self, snapshot: SnapshotId) {
        self.retained.retain(|retained| retained.last != snapshot.last);
        let position =
            self.retained.partition_point(|retained| retained.last.index > snapshot.last.index);
        self.retained.insert(position, snapshot);
        self.has_obsolete_files |= std::mem::take(&mut self.has_corrupt_file);
    }

    /// Records that a received snapshot won't be used, so its file may be deleted.
    pub(super) const fn mark_received_obsolete(&mut self) {
        self.has_obsolete_files = true;
    }

    /// Stops using a corrupt snapshot. Returns whether it was in use.
    pub(super) fn mark_corrupt(&mut self, snapshot: &SnapshotId) -> bool {
        let old_len = self.retained.len();
        self.retained.retain(|retained| retained != snapshot);
        let was_retained = self.retained.len() < old_len;
        let is_replaced = self.newest().is_some_and(|newest| newest.last > snapshot.last);
        self.has_obsolete_files |= was_retained && is_replaced;
        self.has_corrupt_file |= was_retained && !is_replaced;
        was_retained
    }

    /// Retains the newest snapshots and those in `in_transfer`. Drops snapshots older than the
    /// log's `base`, because the entries that would have to follow them are gone. Returns whether
    /// files may be deleted.
    fn prune(&mut self, base: Index, in_transfer: &[SnapshotId]) -> bool {
        let old_len = self.retained.len();
        self.retained.retain(|retained| retained.last.index >= base);
        let mut position = 0;
        self.retained.retain(|retained| {
            position += 1;
            position <= RETAINED_SNAPSHOT_COUNT || in_transfer.contains(retained)
        });
        self.retained.len() < old_len || std::mem::take(&mut self.has_obsolete_files)
    }

    /// The last index that two snapshots cover. The log may only be compacted up to this index: if
    /// the newest snapshot turns out to be corrupt, the state can still be rebuilt from the older
    /// one and the entries after it. Nothing is compacted while there is only one snapshot, as is
    /// the case after installing one from the leader.
    fn compactable_index(&self, durable_index: Index) -> Option<Index> {
        match &self.retained[..] {
            [newest, older, ..] if newest.last.index <= durable_index => Some(older.last.index),
            _ => None,
        }
    }
}

impl Raft {
    /// Records a snapshot that this node has taken.
    pub(super) fn on_snapshot_saved(&mut self, snapshot: SnapshotId) {
        let LogId { term, index } = snapshot.last;
        let durable_applied_index = self.last_applied.min(self.durability.durable_index());
        assert!(
            index <= durable_applied_index,
            "the snapshot at {index} covers entries that aren't applied and durable"
        );
        let local_term = self.log.term(index);
        assert!(
            local_term.is_none_or(|local_term| local_term == term),
            "snapshot {snapshot} conflicts with the log"
        );
        self.snapshots.add(snapshot);
    }

    pub(super) fn on_snapshot_lost(&mut self, snapshot: SnapshotId) {
        if self.snapshots.mark_corrupt(&snapshot) {
            // The caller may have skipped a compaction that relied on it.
            self.retry_compaction();
            self.emit_event(Event::SnapshotLost(snapshot));
        }
    }

    /// Notifies the caller which snapshots to retain and how far to compact the log.
    pub(super) fn prune_snapshots_and_compact(&mut self) {
        let in_transfer: Vec<SnapshotId> = match &self.role {
            Role::Leader(leader_state) => {
                let peers = leader_state.peers.iter();
                peers
                    .filter_map(|peer| peer.outgoing_snapshot().map(|transfer| transfer.snapshot))
                    .collect()
            }
            _ => Vec::new(),
        };
        if self.snapshots.prune(self.log.base().index, &in_transfer) {
            self.outputs.push_back(Output::RetainSnapshots(self.snapshots.retained.clone()));
        }
        self.maybe_compact();
    }

    /// Makes the core repeat its last compaction request. Call this when the caller would now
    /// retain fewer entries for lagging peers.
    pub const fn retry_compaction(&mut self) {
        self.snapshots.last_compaction = None;
    }

    fn maybe_compact(&mut self) {
        let durable_applied_index = self.last_applied.min(self.durability.durable_index());
        let Some(compactable_index) = self.snapshots.compactable_index(durable_applied_index)
        else {
            return;
        };
        let max_index = Index(compactable_index.0.saturating_sub(self.config.keep_entries))
            .min(durable_applied_index);
        if max_index <= self.log.base().index {
            return;
        }
        let preferred_index = self.min_peer_index().min(max_index);
        let election_timeout = self.config.election_timeout;
        // If only the peers have advanced, repeat the request at most once per election timeout.
        let should_compact = self.snapshots.last_compaction.is_none_or(|previous| {
            max_index > previous.max_index
                || preferred_index > previous.preferred_index
                    && self.now >= previous.requested_at + election_timeout
        });
        if should_compact {
            self.snapshots.last_compaction =
                Some(CompactionRequest { max_index, preferred_index, requested_at: self.now });
            self.outputs.push_back(Output::Compact { max_index, preferred_index });
        }
    }

    /// The highest index that all peers have, or will have once they install the snapshot being
    /// sent to them. They need the entries after it. If that snapshot weren't counted, a peer that
    /// is slow to receive it would find the following entries compacted, and would immediately need
    /// another snapshot.
    fn min_peer_index(&self) -> Index {
        let Role::Leader(leader_state) = &self.role else { return Index(u64::MAX) };
        let peer_indexes = leader_state.peers.iter().map(|peer| match peer.state {
            ProgressState::Snapshot(transfer) => transfer.snapshot.last.index.max(peer.match_index),
            _ => peer.match_index,
        });
        peer_indexes.min().unwrap_or(Index(u64::MAX))
    }

    /// Records that the log on disk was compacted up to `base`. Ignored if the log has since been
    /// reset.
    pub(super) fn on_compacted(&mut self, base: LogId) {
        if base.index <= self.log.base().index {
            return;
        }
        let durable_applied_index = self.last_applied.min(self.durability.durable_index());
        assert!(base.index <= durable_applied_index, "entries up to {base} are still needed");
        let newest = self.snapshots.newest();
        assert!(
            newest.is_none_or(|newest| newest.last.index >= base.index),
            "the log was compacted up to {base}, beyond the newest snapshot"
        );
        let released_index = self.log.compact(base);
        self.outputs.extend(released_index.map(Output::ReleaseEntries));
    }
}

#[cfg(test)]
mod tests {
    use raft_model::Term;

    use super::*;

    fn snapshot(index: u64) -> SnapshotId {
        SnapshotId { last: LogId::new(Term(1), Index(index)), bytes: 100, hash: index.into() }
    }

    fn retained_indexes(snapshots: &SnapshotRetention) -> Vec<u64> {
        snapshots.retained().iter().map(|retained| retained.last.index.0).collect()
    }

    #[test]
    fn prune_retains_two_newest_snapshots_and_those_in_transfer() {
        let mut snapshots = SnapshotRetention::new(vec![snapshot(30), snapshot(20)]);
        assert!(!snapshots.prune(Index(10), &[]));
        snapshots.add(snapshot(40));
        assert!(!snapshots.prune(Index(10), &[snapshot(20)]));
        assert_eq!(retained_indexes(&snapshots), [40, 30, 20]);
        assert!(snapshots.prune(Index(10), &[]));
        assert_eq!(retained_indexes(&snapshots), [40, 30]);
    }

    #[test]
    fn snapshot_added_out_of_order_is_sorted_by_index() {
        let mut snapshots = SnapshotRetention::new(vec![snapshot(30), snapshot(20)]);
        snapshots.add(snapshot(10));
        assert_eq!(retained_indexes(&snapshots), [30, 20, 10]);
        snapshots.add(snapshot(25));
        assert!(snapshots.prune(Index(0), &[]));
        assert_eq!(retained_indexes(&snapshots), [30, 25]);
    }

    #[test]
    fn snapshots_before_an_installed_one_are_not_fallbacks() {
        let mut snapshots = SnapshotRetention::new(vec![snapshot(30), snapshot(20)]);
        assert_eq!(snapshots.compactable_index(Index(50)), Some(Index(20)));
        snapshots.add(snapshot(50));
        assert!(snapshots.prune(Index(50), &[]));
        assert_eq!(
            (retained_indexes(&snapshots), snapshots.compactable_index(Index(50))),
            (vec![50], None)
        );
        snapshots.add(snapshot(60));
        assert_eq!(snapshots.compactable_index(Index(60)), Some(Index(50)));
    }

    #[test]
    fn nothing_is_compactable_until_log_is_durable_up_to_newest_snapshot() {
        let snapshots = SnapshotRetention::new(vec![snapshot(30), snapshot(20)]);
        assert_eq!(snapshots.compactable_index(Index(29)), None);
    }

    #[test]
    fn corrupt_snapshot_is_ignored_and_deleted_after_the_next_save() {
        let mut snapshots = SnapshotRetention::new(vec![snapshot(30), snapshot(20)]);
        assert!(snapshots.mark_corrupt(&snapshot(30)));
        assert!(!snapshots.mark_corrupt(&snapshot(30)), "it is already marked as corrupt");
        assert_eq!(snapshots.compactable_index(Index(50)), None);
        assert!(!snapshots.prune(Index(0), &[]));
        snapshots.add(snapshot(40));
        assert!(snapshots.prune(Index(0), &[]));
        assert_eq!(retained_indexes(&snapshots), [40, 20]);
        assert_eq!(snapshots.compactable_index(Index(50)), Some(Index(20)));
    }
}
