//! Which snapshots are kept, and how far the log may be compacted (dissertation, chapter 5).

use raft_model::{Index, LogId, SnapshotId, Time};

use super::core::{Raft, Role};
use super::io::Output;
use super::progress::Pace;

/// How many snapshots are kept in addition to those being sent: the newest, and one in case the
/// newest is damaged.
const KEPT: usize = 2;

/// The undamaged snapshots on disk, and the last request to compact the log.
#[derive(Clone, Debug)]
pub(super) struct SnapshotRetention {
    /// The newest first.
    kept: Vec<SnapshotId>,
    /// Whether there are other snapshot files, which may be deleted.
    has_stray: bool,
    /// Whether there is a damaged snapshot. Its file is kept until an undamaged one is saved, since
    /// it may be all that is left.
    has_lost: bool,
    /// The last request to compact the log.
    asked: Option<Compaction>,
}

#[derive(Clone, Copy, Debug)]
struct Compaction {
    through: Index,
    wanted: Index,
    at: Time,
}

impl SnapshotRetention {
    pub(super) const fn new(kept: Vec<SnapshotId>) -> SnapshotRetention {
        SnapshotRetention { kept, has_stray: false, has_lost: false, asked: None }
    }

    pub(super) fn kept(&self) -> &[SnapshotId] {
        &self.kept
    }

    pub(super) fn newest(&self) -> Option<SnapshotId> {
        self.kept.first().copied()
    }

    pub(super) fn holds(&self, snapshot: &SnapshotId) -> bool {
        self.kept.contains(snapshot)
    }

    pub(super) fn add(&mut self, snapshot: SnapshotId) {
        self.kept.retain(|kept| kept.last != snapshot.last);
        let place = self.kept.partition_point(|kept| kept.last.index > snapshot.last.index);
        self.kept.insert(place, snapshot);
        self.has_stray |= std::mem::take(&mut self.has_lost);
    }

    /// A received snapshot won't be used, so its file may be deleted.
    pub(super) const fn refuse(&mut self) {
        self.has_stray = true;
    }

    /// Stops using a damaged snapshot. Returns whether it was in use.
    pub(super) fn lose(&mut self, snapshot: &SnapshotId) -> bool {
        let before = self.kept.len();
        self.kept.retain(|kept| kept != snapshot);
        let was_kept = self.kept.len() < before;
        self.has_lost |= was_kept;
        was_kept
    }

    /// Keeps the newest snapshots and the `running` ones, which are being sent. Drops snapshots
    /// from before the `base` of the log, because the entries that would have to follow them are
    /// gone. Returns whether files may be deleted.
    fn prune(&mut self, base: Index, running: &[SnapshotId]) -> bool {
        let before = self.kept.len();
        self.kept.retain(|kept| kept.last.index >= base);
        let mut place = 0;
        self.kept.retain(|kept| {
            place += 1;
            place <= KEPT || running.contains(kept)
        });
        self.kept.len() < before || std::mem::take(&mut self.has_stray)
    }

    /// The last index that two snapshots cover. Only entries up to there may be removed from the
    /// log: if the newest snapshot turns out to be damaged, the older one and the entries after it
    /// still give the whole state. So with one snapshot nothing is removed. An install leaves one,
    /// so after it nothing is removed until there are two again.
    fn covered(&self, durable: Index) -> Option<Index> {
        match &self.kept[..] {
            [newest, older, ..] if newest.last.index <= durable => Some(older.last.index),
            _ => None,
        }
    }
}

impl Raft {
    /// This node has taken a snapshot.
    pub(super) fn snapshot_saved(&mut self, snapshot: SnapshotId) {
        let LogId { term, index } = snapshot.last;
        let settled = self.applied.min(self.gates.durable_index());
        assert!(index <= settled, "a snapshot at {index} of what isn't applied and durable");
        let held = self.log.term(index);
        assert!(held.is_none_or(|held| held == term), "snapshot {snapshot} of another entry");
        self.snapshots.add(snapshot);
    }

    /// Tells the caller which snapshots to keep and how far to compact the log.
    pub(super) fn settle_snapshots(&mut self) {
        let running: Vec<SnapshotId> = match &self.role {
            Role::Leader(leading) => {
                let peers = leading.peers.iter();
                peers
                    .filter_map(|peer| peer.snapshot_sending().map(|sending| sending.snapshot))
                    .collect()
            }
            _ => Vec::new(),
        };
        if self.snapshots.prune(self.log.base().index, &running) {
            self.outputs.push_back(Output::KeepSnapshots(self.snapshots.kept.clone()));
        }
        self.compact();
    }

    /// Asks for the last compaction once more, because the caller would now keep less for members that lag.
    pub const fn compact_again(&mut self) {
        self.snapshots.asked = None;
    }

    fn compact(&mut self) {
        let settled = self.applied.min(self.gates.durable_index());
        let Some(covered) = self.snapshots.covered(settled) else { return };
        let through = Index(covered.0.saturating_sub(self.config.keep_entries)).min(settled);
        if through <= self.log.base().index {
            return;
        }
        let wanted = self.wanted().min(through);
        let election_timeout = self.config.election_timeout;
        let is_due = self.snapshots.asked.is_none_or(|asked| {
            through > asked.through
                || wanted > asked.wanted && self.now >= asked.at + election_timeout
        });
        if is_due {
            self.snapshots.asked = Some(Compaction { through, wanted, at: self.now });
            self.outputs.push_back(Output::Compact { through, wanted });
        }
    }

    /// The last index that all other members have, or will have once the snapshot that they are
    /// being sent is installed. They need the entries above it. Without counting that snapshot, a
    /// member that takes long to receive one would find the following entries removed, and would
    /// need the next snapshot at once.
    fn wanted(&self) -> Index {
        let Role::Leader(leading) = &self.role else { return Index(u64::MAX) };
        let needs = leading.peers.iter().map(|peer| match peer.pace {
            Pace::Snapshot(sending) => sending.snapshot.last.index.max(peer.matched),
            _ => peer.matched,
        });
        needs.min().unwrap_or(Index(u64::MAX))
    }

    /// The log on disk has been compacted up to `base`, unless it has restarted since.
    pub(super) fn compacted(&mut self, base: LogId) {
        if base.index <= self.log.base().index {
            return;
        }
        let settled = self.applied.min(self.gates.durable_index());
        assert!(base.index <= settled, "entries up to {base} are still needed");
        let newest = self.snapshots.newest();
        assert!(
            newest.is_none_or(|newest| newest.last.index >= base.index),
            "the log was compacted up to {base}, beyond the newest snapshot"
        );
        let released = self.log.compact(base);
        self.outputs.extend(released.map(Output::Release));
    }
}

#[cfg(test)]
mod tests {
    use raft_model::Term;

    use super::*;

    fn snapshot(index: u64) -> SnapshotId {
        SnapshotId { last: LogId::new(Term(1), Index(index)), bytes: 100, hash: index.into() }
    }

    fn kept(snapshots: &SnapshotRetention) -> Vec<u64> {
        snapshots.kept().iter().map(|kept| kept.last.index.0).collect()
    }

    #[test]
    fn the_two_newest_stay_and_those_that_are_being_sent() {
        let mut snapshots = SnapshotRetention::new(vec![snapshot(30), snapshot(20)]);
        assert!(!snapshots.prune(Index(10), &[]));
        snapshots.add(snapshot(40));
        assert!(!snapshots.prune(Index(10), &[snapshot(20)]));
        assert_eq!(kept(&snapshots), [40, 30, 20]);
        assert!(snapshots.prune(Index(10), &[]));
        assert_eq!(kept(&snapshots), [40, 30]);
    }

    #[test]
    fn one_that_comes_late_takes_its_place_among_the_others() {
        let mut snapshots = SnapshotRetention::new(vec![snapshot(30), snapshot(20)]);
        snapshots.add(snapshot(10));
        assert_eq!(kept(&snapshots), [30, 20, 10]);
        snapshots.add(snapshot(25));
        assert!(snapshots.prune(Index(0), &[]));
        assert_eq!(kept(&snapshots), [30, 25]);
    }

    #[test]
    fn after_an_install_the_older_one_is_no_fallback() {
        let mut snapshots = SnapshotRetention::new(vec![snapshot(30), snapshot(20)]);
        assert_eq!(snapshots.covered(Index(50)), Some(Index(20)));
        snapshots.add(snapshot(50));
        assert!(snapshots.prune(Index(50), &[]));
        assert_eq!((kept(&snapshots), snapshots.covered(Index(50))), (vec![50], None));
        snapshots.add(snapshot(60));
        assert_eq!(snapshots.covered(Index(60)), Some(Index(50)));
    }

    #[test]
    fn nothing_is_covered_twice_before_the_newest_is_durable_in_the_log_too() {
        let snapshots = SnapshotRetention::new(vec![snapshot(30), snapshot(20)]);
        assert_eq!(snapshots.covered(Index(29)), None);
    }

    #[test]
    fn a_damaged_one_covers_nothing_and_is_deleted_once_there_is_a_good_one() {
        let mut snapshots = SnapshotRetention::new(vec![snapshot(30), snapshot(20)]);
        assert!(snapshots.lose(&snapshot(30)));
        assert!(!snapshots.lose(&snapshot(30)), "once");
        assert_eq!(snapshots.covered(Index(50)), None);
        assert!(!snapshots.prune(Index(0), &[]));
        snapshots.add(snapshot(40));
        assert!(snapshots.prune(Index(0), &[]));
        assert_eq!(kept(&snapshots), [40, 20]);
        assert_eq!(snapshots.covered(Index(50)), Some(Index(20)));
    }
}
