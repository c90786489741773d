//! Checkpoints: entries at which all members compare their state hashes, and may take a snapshot.
//!
//! Like any entry, a checkpoint also advances log time, so the leader proposes one when a key or
//! session has expired.
//!
//! If the members report different hashes and no hash has a majority, the state is *disputed*.
//! During a dispute, the node doesn't send snapshots from that checkpoint onwards, since its own
//! state may be the wrong one.

use std::time::Duration;

use bytes::BytesMut;
use raft_model::events::HealthCode;
use raft_model::{Configuration, EntryKind, Index, Member, SnapshotId, Time};
use raft_state::machine::checkpoint::{Checkpoint, CheckpointReport};
use raft_state::machine::divergence::{CheckpointVerdict, DivergenceDetector};
use raft_wire::encode_checkpoint_report;

use super::Replica;
use crate::driver::consensus::{FatalError, HealthProblem, NodeEvent, RaftHandle};
use crate::driver::log::Log;
use crate::driver::service::MachineService;

/// A checkpoint is proposed after this many changes.
const CHANGES_PER_CHECKPOINT: u64 = 1024;

/// An entry counts as one additional change per this many bytes. A node whose log is too long needs
/// a checkpoint soon, so that it can take a snapshot.
const BYTES_PER_CHANGE: usize = 8 << 10;

/// A checkpoint is proposed when nothing has changed for this long.
const IDLE_DELAY: Duration = Duration::from_secs(1);

/// How often a leader checks for expired keys and sessions while there are no reads.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// For this long after a read, keys are deleted as soon as they expire, because further reads would
/// have to wait for the deletion.
const EAGER_EXPIRY_WINDOW: Duration = Duration::from_secs(1);

/// Schedules the next checkpoint, and tracks the state hashes that members reported at recent ones.
#[derive(Debug, Default)]
pub(super) struct CheckpointTracker {
    /// The latest reports of all members. During a dispute, it also retains the reports of the
    /// first disputed checkpoint.
    reports: DivergenceDetector,
    /// How many changes were applied since the last checkpoint.
    change_count: u64,
    /// When the last change was applied, or `None` if there was none since the last checkpoint.
    last_change_at: Option<Time>,
    /// Whether a checkpoint was proposed and isn't applied yet.
    is_proposed: bool,
    /// When to check next whether something has expired by log time.
    next_expiry_check_at: Option<Time>,
    /// When a read last arrived, from a client or from a follower.
    last_read_at: Option<Time>,
    /// This node's latest report.
    latest_report: Option<CheckpointReport>,
    /// Whether the node has been part of a working quorum since it started.
    has_joined: bool,
    /// The last checkpoint at which the members had different states and none had a majority.
    last_disputed: Index,
}

impl CheckpointTracker {
    /// Creates the tracker for a node that starts with the state in `machine`.
    pub(super) fn new(
        local_member: Member,
        machine: &dyn MachineService,
        now: Time,
    ) -> CheckpointTracker {
        let mut checkpoints = CheckpointTracker::default();
        let mut checkpoint_index = Index::ZERO;
        if let Some(report) = machine.initial_checkpoint() {
            checkpoints.record_local_report(local_member, report);
            checkpoint_index = report.index;
        }
        // An on-disk state machine may have resumed with changes made after its last checkpoint.
        if checkpoint_index < machine.common().applied().index {
            checkpoints.last_change_at = Some(now);
        }
        checkpoints
    }

    pub(super) fn on_entry_applied(&mut self, kind: EntryKind, now: Time) {
        if kind == EntryKind::CHECKPOINT {
            self.change_count = 0;
            self.last_change_at = None;
            self.is_proposed = false;
            // One entry removes a limited number of expired keys and sessions; there may be more.
            self.next_expiry_check_at = Some(now);
        } else if is_state_change(kind) {
            self.change_count += 1;
            self.last_change_at = Some(now);
        }
    }

    /// Records the size of an applied entry.
    pub(super) const fn record_entry_bytes(&mut self, bytes: usize) {
        self.change_count += (bytes / BYTES_PER_CHANGE) as u64;
    }

    /// Records a read from a client or a follower. The read may have to wait for the deletion of a
    /// key that has expired or soon will.
    pub(super) fn on_read(&mut self, now: Time) {
        self.last_read_at = Some(now);
    }

    /// The end of the period after a read in which expired keys are deleted immediately.
    fn eager_expiry_until(&self) -> Option<Time> {
        self.last_read_at.map(|read_at| read_at + EAGER_EXPIRY_WINDOW)
    }

    /// Returns the checkpoint to propose for a snapshot, unless another checkpoint is already in
    /// flight.
    fn propose_for_snapshot(&mut self) -> Option<Checkpoint> {
        if self.is_proposed {
            return None;
        }
        self.is_proposed = true;
        Some(Checkpoint { snapshot: true })
    }

    /// Returns the checkpoint to propose now, if one is due.
    ///
    /// `next_expiry` returns when the next key or session expires. It is called after each
    /// checkpoint and once a second, but every time within a second after a read.
    fn propose_if_due(
        &mut self,
        now: Time,
        next_expiry: impl FnOnce() -> Option<Time>,
    ) -> Option<Checkpoint> {
        if self.is_proposed {
            return None;
        }
        let is_idle = self.last_change_at.is_some_and(|changed_at| changed_at + IDLE_DELAY <= now);
        let mut is_due = self.change_count >= CHANGES_PER_CHECKPOINT || is_idle;
        let is_eager = self.eager_expiry_until().is_some_and(|until| now < until);
        let should_check_expiry =
            is_eager || self.next_expiry_check_at.is_none_or(|check_at| check_at <= now);
        if !is_due && should_check_expiry {
            self.next_expiry_check_at = Some(now + EXPIRY_CHECK_INTERVAL);
            is_due = next_expiry().is_some_and(|expiry| expiry <= now);
        }
        self.is_proposed = is_due;
        is_due.then_some(Checkpoint { snapshot: false })
    }

    /// Abandons a proposed checkpoint that was rejected or whose outcome is unknown. Another one is
    /// proposed later.
    fn abandon_proposal(&mut self, now: Time) {
        self.is_proposed = false;
        // Restart the idle delay, so that the retry isn't immediate.
        if self.last_change_at.is_some() {
            self.last_change_at = Some(now);
        }
        // For the same reason, the last read no longer triggers eager expiry.
        self.last_read_at = None;
    }

    /// When [`CheckpointTracker::propose_if_due`] may return a checkpoint without further input.
    fn deadline(&self, next_expiry: impl FnOnce() -> Option<Time>) -> Option<Time> {
        if self.is_proposed {
            return None;
        }
        let idle_at = self.last_change_at.map(|changed_at| changed_at + IDLE_DELAY);
        let eager_expiry_at = self
            .eager_expiry_until()
            .and_then(|until| next_expiry().filter(|expiry| *expiry < until));
        [idle_at, self.next_expiry_check_at, eager_expiry_at].into_iter().flatten().min()
    }

    fn record_local_report(&mut self, local_member: Member, report: CheckpointReport) {
        self.latest_report = Some(report);
        self.reports.record_report(local_member, report);
    }

    /// Discards this node's earlier reports, which describe the state that the snapshot replaced.
    pub(super) fn on_snapshot_installed(&mut self, local_member: Member) {
        self.reports.remove_member(local_member);
        self.change_count = 0;
        self.last_change_at = None;
        self.is_proposed = false;
    }

    /// Compares the reports at `index` with that of this node. A dispute lasts until a majority
    /// agrees at its last checkpoint or a later one.
    fn compare_reports(
        &mut self,
        local_member: Member,
        index: Index,
        members: &Configuration,
    ) -> CheckpointVerdict {
        let verdict = self.reports.verdict(local_member, index, members);
        let dispute_start = self.dispute_start();
        let dispute_start = match verdict {
            CheckpointVerdict::Disputed => {
                self.last_disputed = self.last_disputed.max(index);
                Some(dispute_start.map_or(index, |start| start.min(index)))
            }
            // An agreement at an earlier checkpoint says nothing about a later dispute.
            CheckpointVerdict::Agrees if index < self.last_disputed => dispute_start,
            CheckpointVerdict::Agrees => None,
            // This checkpoint was disputed and no longer is, so the member that reported another
            // state must have been removed.
            CheckpointVerdict::Undecided if dispute_start == Some(index) => None,
            CheckpointVerdict::Undecided | CheckpointVerdict::Differs { .. } => dispute_start,
        };
        // Retain the reports of that checkpoint, however old it gets.
        self.reports.pin(dispute_start);
        verdict
    }

    /// The first checkpoint of the current dispute. Since then the members have had different
    /// states, none with a majority.
    const fn dispute_start(&self) -> Option<Index> {
        self.reports.pinned()
    }
}

/// Whether entries of this kind change the state that members compare and snapshots hold.
pub(crate) fn is_state_change(kind: EntryKind) -> bool {
    matches!(
        kind,
        EntryKind::COMMAND | EntryKind::USER_COMMAND | EntryKind::SETTINGS | EntryKind::PERMISSIONS
    )
}

impl Replica {
    /// Proposes a checkpoint if one is due. Only a leader may call this.
    pub(crate) fn propose_checkpoint(
        &mut self,
        consensus: &mut RaftHandle,
        log: &mut Log,
        is_snapshot_due: bool,
    ) {
        let proposal = if is_snapshot_due {
            self.checkpoints.propose_for_snapshot()
        } else {
            self.checkpoints
                .propose_if_due(consensus.now(), || next_expiry_at(consensus, &*self.machine))
        };
        let Some(checkpoint) = proposal else { return };
        let mut payload = BytesMut::new();
        checkpoint.encode(&mut payload);
        // Repeat the offset between log time and wall-clock time, so that it survives compaction.
        if let Some(offset) = log.offset_for_checkpoint(consensus) {
            offset.encode(&mut payload);
        }
        if log.propose_internal(consensus, EntryKind::CHECKPOINT, &payload).is_none() {
            self.abandon_checkpoint(consensus.now());
        }
    }

    /// See [`CheckpointTracker::abandon_proposal`].
    pub(crate) fn abandon_checkpoint(&mut self, now: Time) {
        self.checkpoints.abandon_proposal(now);
    }

    pub(crate) fn checkpoint_deadline(&self, consensus: &RaftHandle) -> Option<Time> {
        self.checkpoints.deadline(|| next_expiry_at(consensus, self.machine()))
    }

    pub(crate) const fn latest_checkpoint(&self) -> Option<CheckpointReport> {
        self.checkpoints.latest_report
    }

    /// Broadcasts this node's state hash at a checkpoint, and compares it with the other reports.
    pub(crate) fn on_checkpoint_applied(
        &mut self,
        consensus: &mut RaftHandle,
        report: CheckpointReport,
    ) {
        self.checkpoints.record_local_report(consensus.local_member(), report);
        let CheckpointReport { index, hash } = report;
        consensus.broadcast(|out| encode_checkpoint_report(index, hash, out));
        self.compare_states(consensus, report.index);
    }

    /// Repeats the latest report when this node joins a working quorum, since it may have replayed
    /// that checkpoint before any peer was connected. Until then, a different hash might be due to a
    /// fork that is yet to be detected.
    pub(crate) fn report_replayed_checkpoint(&mut self, consensus: &mut RaftHandle) {
        if self.checkpoints.has_joined || !consensus.raft().has_committed_in_term() {
            return;
        }
        self.checkpoints.has_joined = true;
        if let Some(CheckpointReport { index, hash }) = self.checkpoints.latest_report {
            consensus.broadcast(|out| encode_checkpoint_report(index, hash, out));
        }
    }

    /// Handles the state hash that a member reported for a checkpoint.
    pub(crate) fn handle_checkpoint_report(
        &mut self,
        consensus: &mut RaftHandle,
        from: Member,
        report: CheckpointReport,
    ) {
        self.checkpoints.reports.record_report(from, report);
        self.compare_states(consensus, report.index);
    }

    /// Compares the reports at a checkpoint, and acts on the verdict.
    fn compare_states(&mut self, consensus: &mut RaftHandle, index: Index) {
        let (_, members) = consensus.raft().configuration();
        match self.checkpoints.compare_reports(consensus.local_member(), index, members) {
            CheckpointVerdict::Undecided | CheckpointVerdict::Agrees => {}
            CheckpointVerdict::Disputed => {
                let latest = self.checkpoints.latest_report;
                if let Some(report) = latest.filter(|report| report.index == index) {
                    consensus.emit_event(NodeEvent::StateDisputed(report));
                }
            }
            CheckpointVerdict::Differs { majority } => {
                consensus.fail(FatalError::StateDiverged(divergence_message(index, majority)))
            }
        }
    }

    /// Re-evaluates a dispute after a membership change. The dispute ends if the member that
    /// reported a different state was removed.
    pub(crate) fn recheck_dispute(&mut self, consensus: &mut RaftHandle) {
        // Among the new members, a majority may agree at the dispute's last checkpoint.
        if self.checkpoints.dispute_start().is_some() {
            self.compare_states(consensus, self.checkpoints.last_disputed);
        }
        // If not, the dispute's first checkpoint shows whether the diverging member is gone.
        if let Some(index) = self.checkpoints.dispute_start() {
            self.compare_states(consensus, index);
        }
    }

    /// Whether the snapshot may contain the wrong state: at its last entry or an earlier
    /// checkpoint, the members report different states, and none has a majority.
    pub(crate) fn is_snapshot_state_disputed(&self, snapshot: SnapshotId) -> bool {
        self.checkpoints.dispute_start().is_some_and(|since| since <= snapshot.last.index)
    }

    pub(crate) fn dispute_problem(&self) -> Option<HealthProblem> {
        let index = self.checkpoints.dispute_start()?;
        Some((
            HealthCode::StateDisputed,
            format!("the nodes have different states at entry {index}"),
        ))
    }
}

/// When the next key or session expires, by the clock of this leader.
fn next_expiry_at(consensus: &RaftHandle, machine: &dyn MachineService) -> Option<Time> {
    let remaining = machine.earliest_expiry()?.0.saturating_sub(consensus.raft().log_time().0);
    Some(consensus.now() + Duration::from_nanos(remaining))
}

fn divergence_message(index: Index, majority_hash: u128) -> String {
    format!(
        "the state of this node at entry {index} differs from that of a majority (state hash \
         {majority_hash:032x}). Its log is intact: start the node again, and it rebuilds its state from \
         the log before it serves clients. If this happens again, the memory of this host is \
         faulty, or the state machine isn't deterministic"
    )
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, MemberInfo, MemberRole, NodeId};

    use super::*;

    const WITHOUT_SNAPSHOT: Option<Checkpoint> = Some(Checkpoint { snapshot: false });

    fn at(milliseconds: u64) -> Time {
        Time::ZERO + Duration::from_millis(milliseconds)
    }

    #[test]
    fn checkpoint_is_proposed_after_many_changes_or_idle_delay() {
        let mut checkpoints = CheckpointTracker::default();
        assert_eq!(checkpoints.propose_if_due(at(0), || None), None);
        checkpoints.on_entry_applied(EntryKind::COMMAND, at(100));
        assert_eq!(checkpoints.propose_if_due(at(1099), || None), None);
        assert_eq!(checkpoints.propose_if_due(at(1100), || None), WITHOUT_SNAPSHOT);
        assert_eq!(checkpoints.propose_if_due(at(1200), || Some(at(0))), None, "one at a time");
        checkpoints.on_entry_applied(EntryKind::CHECKPOINT, at(1200));
        for _ in 0..CHANGES_PER_CHECKPOINT {
            assert_eq!(checkpoints.propose_if_due(at(1300), || None), None);
            checkpoints.on_entry_applied(EntryKind::COMMAND, at(1300));
        }
        assert_eq!(checkpoints.propose_if_due(at(1300), || None), WITHOUT_SNAPSHOT);
    }

    #[test]
    fn idle_cluster_checkpoints_only_on_expiry() {
        let mut checkpoints = CheckpointTracker::default();
        assert_eq!(checkpoints.propose_if_due(at(5000), || None), None);
        assert_eq!(
            checkpoints.propose_if_due(at(5500), || Some(at(0))),
            None,
            "checked only once a second"
        );
        assert_eq!(checkpoints.propose_if_due(at(6000), || Some(at(0))), WITHOUT_SNAPSHOT);
        checkpoints.on_entry_applied(EntryKind::CHECKPOINT, at(6001));
        assert_eq!(checkpoints.deadline(|| None), Some(at(6001)));
        assert_eq!(
            checkpoints.propose_if_due(at(6001), || Some(at(0))),
            WITHOUT_SNAPSHOT,
            "one entry doesn't remove everything that has expired"
        );
    }

    #[test]
    fn recent_read_enables_eager_expiry() {
        let mut checkpoints = CheckpointTracker::default();
        let next_expiry = || Some(at(5700));
        assert_eq!(checkpoints.propose_if_due(at(5000), next_expiry), None);
        assert_eq!(checkpoints.deadline(next_expiry), Some(at(6000)), "there are no reads");
        checkpoints.on_read(at(5500));
        assert_eq!(checkpoints.deadline(next_expiry), Some(at(5700)));
        assert_eq!(checkpoints.propose_if_due(at(5699), next_expiry), None);
        assert_eq!(checkpoints.propose_if_due(at(5700), next_expiry), WITHOUT_SNAPSHOT);
        checkpoints.on_entry_applied(EntryKind::CHECKPOINT, at(5701));
        let next_expiry = || Some(at(6500));
        assert_eq!(checkpoints.propose_if_due(at(5701), next_expiry), None);
        assert_eq!(
            checkpoints.deadline(next_expiry),
            Some(at(6701)),
            "the read was a second before"
        );
        assert_eq!(checkpoints.propose_if_due(at(6500), next_expiry), None);
        assert_eq!(checkpoints.propose_if_due(at(6701), next_expiry), WITHOUT_SNAPSHOT);
    }

    #[test]
    fn rejected_checkpoint_disables_eager_expiry() {
        let mut checkpoints = CheckpointTracker::default();
        checkpoints.on_read(at(5000));
        assert_eq!(checkpoints.propose_if_due(at(5000), || Some(at(5000))), WITHOUT_SNAPSHOT);
        checkpoints.abandon_proposal(at(5000));
        assert_eq!(checkpoints.propose_if_due(at(5001), || Some(at(5000))), None);
        assert_eq!(checkpoints.deadline(|| Some(at(5000))), Some(at(6000)));
    }

    #[test]
    fn rejected_checkpoint_is_retried_later() {
        let mut checkpoints = CheckpointTracker::default();
        checkpoints.on_entry_applied(EntryKind::COMMAND, at(0));
        assert_eq!(checkpoints.propose_if_due(at(1000), || None), WITHOUT_SNAPSHOT);
        checkpoints.abandon_proposal(at(1000));
        assert_eq!(checkpoints.propose_if_due(at(1500), || None), None);
        assert_eq!(checkpoints.propose_if_due(at(2000), || None), WITHOUT_SNAPSHOT);
    }

    #[test]
    fn snapshot_triggers_immediate_checkpoint() {
        let snapshot = Some(Checkpoint { snapshot: true });
        let mut checkpoints = CheckpointTracker::default();
        assert_eq!(checkpoints.propose_for_snapshot(), snapshot);
        assert_eq!(checkpoints.propose_for_snapshot(), None, "one at a time");
        checkpoints.abandon_proposal(at(2));
        assert_eq!(checkpoints.propose_for_snapshot(), snapshot, "the last one was rejected");
        checkpoints.on_entry_applied(EntryKind::CHECKPOINT, at(3));
        assert_eq!(checkpoints.propose_for_snapshot(), snapshot);
    }

    fn member(id: u16) -> Member {
        Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(id.into()) }
    }

    fn voters(ids: &[u16]) -> Configuration {
        let info = |&id: &u16| MemberInfo {
            id: member(id).id,
            incarnation: Some(member(id).incarnation),
            standing: MemberRole::Voter,
            address: String::new(),
        };
        Configuration::new(ids.iter().map(info).collect())
    }

    /// Node 1 after checkpoint 10, at which node 2 has another state, and after 100 later
    /// checkpoints that only node 1 has reported.
    fn tracker_with_long_dispute(members: &Configuration) -> CheckpointTracker {
        let mut checkpoints = CheckpointTracker::default();
        let report = |index, hash| CheckpointReport { index: Index(index), hash };
        checkpoints.reports.record_report(member(2), report(10, 8));
        for index in 10..=110 {
            checkpoints.record_local_report(member(1), report(index, 7));
            checkpoints.compare_reports(member(1), Index(index), members);
        }
        checkpoints
    }

    #[test]
    fn dispute_lasts_until_majority_agrees() {
        let members = voters(&[1, 2, 3]);
        let mut checkpoints = tracker_with_long_dispute(&members);
        assert_eq!(checkpoints.dispute_start(), Some(Index(10)));
        checkpoints
            .reports
            .record_report(member(3), CheckpointReport { index: Index(110), hash: 7 });
        assert_eq!(
            checkpoints.compare_reports(member(1), Index(110), &members),
            CheckpointVerdict::Agrees
        );
        assert_eq!(checkpoints.dispute_start(), None);
    }

    #[test]
    fn dispute_ends_when_diverging_member_is_removed() {
        let mut checkpoints = tracker_with_long_dispute(&voters(&[1, 2, 3]));
        checkpoints.compare_reports(member(1), Index(10), &voters(&[1, 2, 3, 4]));
        assert_eq!(checkpoints.dispute_start(), Some(Index(10)), "node 2 is still a member");
        checkpoints.compare_reports(member(1), Index(10), &voters(&[1, 3]));
        assert_eq!(checkpoints.dispute_start(), None);
    }
}
