//! Checkpoints: entries at which all members compare their state hashes, and may take a snapshot.
//!
//! Like any entry, a checkpoint also moves log time on. So the leader proposes one when a key or
//! session has expired.
//!
//! If the members report different hashes and none has a majority, that is a *dispute*. While it
//! lasts, the node sends nobody a snapshot from that checkpoint on, since it may have the wrong state.

use std::time::Duration;

use bytes::BytesMut;
use raft_model::{Configuration, EntryKind, Index, Member, SnapshotId, Time};
use raft_state::machine::checkpoint::{Checkpoint, CheckpointReport};
use raft_state::machine::keeper::{CheckpointKeeper, CheckpointVerdict};
use raft_wire::encode_checkpoint_report;

use super::Replica;
use crate::driver::core::{Core, Halt, Notice, Problem};
use crate::driver::log::Log;
use crate::driver::service::Service;

/// A checkpoint is proposed after this many changes.
const MAX_CHANGES: u64 = 1024;

/// An entry counts as a further change for each so many bytes. A node whose log is too long needs a
/// checkpoint soon, to take a snapshot there.
const BYTES_PER_CHANGE: usize = 8 << 10;

/// A checkpoint is proposed when nothing has changed for this long.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// How often a leader checks whether something has expired, while nobody reads.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// For this long after a read, keys are deleted as soon as they expire: further reads would have to
/// wait for that.
const URGENT_AFTER_READ: Duration = Duration::from_secs(1);

/// When to propose the next checkpoint, and what the members have reported at the latest ones.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The latest reports of all members. During a dispute it also holds those of its first checkpoint.
    keeper: CheckpointKeeper,
    /// How many changes were applied since the last checkpoint.
    changes: u64,
    /// When the last of them was applied; `None` if there was none.
    changed_at: Option<Time>,
    /// Whether a checkpoint was proposed and isn't applied yet.
    is_proposed: bool,
    /// When to check next whether something has expired by log time.
    next_expiry_check: Option<Time>,
    /// When a read last arrived, from a client or from a follower.
    read_at: Option<Time>,
    /// This node's latest report.
    latest: Option<CheckpointReport>,
    /// The last checkpoint at which the members had different states and none had a majority.
    last_disputed: Index,
}

impl Checkpoints {
    /// For a node that starts with this state.
    pub(super) fn new(me: Member, machine: &dyn Service, now: Time) -> Checkpoints {
        let mut checkpoints = Checkpoints::default();
        let mut reported = Index::ZERO;
        if let Some(report) = machine.first_report() {
            checkpoints.reached(me, report);
            reported = report.index;
        }
        // A machine on disk may have resumed with changes that no checkpoint has followed.
        if reported < machine.common().applied().index {
            checkpoints.changed_at = Some(now);
        }
        checkpoints
    }

    /// Notes that an entry of this kind was applied.
    pub(super) fn applied(&mut self, kind: EntryKind, now: Time) {
        if kind == EntryKind::CHECKPOINT {
            self.changes = 0;
            self.changed_at = None;
            self.is_proposed = false;
            // One entry removes a limited number of expired keys and sessions; there may be more.
            self.next_expiry_check = Some(now);
        } else if is_change(kind) {
            self.changes += 1;
            self.changed_at = Some(now);
        }
    }

    /// Notes the length of an entry that was applied.
    pub(super) const fn count_bytes(&mut self, bytes: usize) {
        self.changes += (bytes / BYTES_PER_CHANGE) as u64;
    }

    /// A read has arrived, from a client or from a follower. It may have to wait for the deletion of
    /// a key that has expired or soon will.
    pub(super) fn read(&mut self, now: Time) {
        self.read_at = Some(now);
    }

    /// Until when expired keys are deleted at once, because of a read.
    fn urgent_until(&self) -> Option<Time> {
        self.read_at.map(|read_at| read_at + URGENT_AFTER_READ)
    }

    /// A snapshot is due. Returns the checkpoint to propose for it, unless another one is on its way.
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
    fn propose(
        &mut self,
        now: Time,
        next_expiry: impl FnOnce() -> Option<Time>,
    ) -> Option<Checkpoint> {
        if self.is_proposed {
            return None;
        }
        let is_quiet = self.changed_at.is_some_and(|changed_at| changed_at + QUIET_TIME <= now);
        let mut is_due = self.changes >= MAX_CHANGES || is_quiet;
        let is_urgent = self.urgent_until().is_some_and(|until| now < until);
        let checks_expiry = is_urgent || self.next_expiry_check.is_none_or(|check| check <= now);
        if !is_due && checks_expiry {
            self.next_expiry_check = Some(now + EXPIRY_CHECK_INTERVAL);
            is_due = next_expiry().is_some_and(|expiry| expiry <= now);
        }
        self.is_proposed = is_due;
        is_due.then_some(Checkpoint { snapshot: false })
    }

    /// The proposed checkpoint was refused, or its outcome is unknown. Another one is proposed
    /// later.
    fn give_up(&mut self, now: Time) {
        self.is_proposed = false;
        // The quiet time begins again, so that the next attempt doesn't follow at once.
        if self.changed_at.is_some() {
            self.changed_at = Some(now);
        }
        // For the same reason, the last read no longer makes expiry urgent.
        self.read_at = None;
    }

    /// When [`Checkpoints::propose`] may return a checkpoint without further input.
    fn deadline(&self, next_expiry: impl FnOnce() -> Option<Time>) -> Option<Time> {
        if self.is_proposed {
            return None;
        }
        let quiet = self.changed_at.map(|changed_at| changed_at + QUIET_TIME);
        let urgent =
            self.urgent_until().and_then(|until| next_expiry().filter(|expiry| *expiry < until));
        [quiet, self.next_expiry_check, urgent].into_iter().flatten().min()
    }

    /// This node has reached a checkpoint.
    fn reached(&mut self, me: Member, report: CheckpointReport) {
        self.latest = Some(report);
        self.keeper.hear(me, report);
    }

    /// A snapshot has replaced the state of this node. Its earlier reports are about the old state.
    pub(super) fn installed(&mut self, me: Member) {
        self.keeper.forget(me);
        self.changes = 0;
        self.changed_at = None;
        self.is_proposed = false;
    }

    /// Compares the reports at `index` with that of this node. A dispute lasts until a majority
    /// agrees at its last checkpoint or a later one.
    fn judge(&mut self, me: Member, index: Index, members: &Configuration) -> CheckpointVerdict {
        let verdict = self.keeper.verdict(me, index, members);
        let dispute_start = self.disputed();
        let dispute_start = match verdict {
            CheckpointVerdict::Disputed => {
                self.last_disputed = self.last_disputed.max(index);
                Some(dispute_start.map_or(index, |start| start.min(index)))
            }
            // An agreement at an earlier checkpoint says nothing about a later dispute.
            CheckpointVerdict::Agrees if index < self.last_disputed => dispute_start,
            CheckpointVerdict::Agrees => None,
            // This checkpoint was disputed, so the member that reported another state was removed.
            CheckpointVerdict::Undecided if dispute_start == Some(index) => None,
            CheckpointVerdict::Undecided | CheckpointVerdict::Differs { .. } => dispute_start,
        };
        // The keeper holds on to the reports of that checkpoint, however old it gets.
        self.keeper.hold(dispute_start);
        verdict
    }

    /// The first checkpoint of the present dispute: since then the members have different states,
    /// and none has a majority.
    const fn disputed(&self) -> Option<Index> {
        self.keeper.held()
    }
}

/// Whether entries of this kind change the state that members compare and snapshots hold.
pub(crate) fn is_change(kind: EntryKind) -> bool {
    matches!(
        kind,
        EntryKind::COMMAND | EntryKind::USER_COMMAND | EntryKind::SETTINGS | EntryKind::PERMISSIONS
    )
}

impl Replica {
    /// Proposes a checkpoint if one is due. Only a leader may call this.
    pub(crate) fn propose_checkpoint(&mut self, core: &mut Core, log: &Log, is_snapshot_due: bool) {
        let due = match is_snapshot_due {
            true => self.checkpoints.propose_for_snapshot(),
            false => self.checkpoints.propose(core.now(), || due_at(core, &*self.machine)),
        };
        let Some(checkpoint) = due else { return };
        let mut payload = BytesMut::new();
        checkpoint.encode(&mut payload);
        if let Some(offset) = log.offset_for_checkpoint(core, self.machine()) {
            offset.encode(&mut payload);
        }
        core.propose_own(EntryKind::CHECKPOINT, payload);
    }

    /// See [`Checkpoints::give_up`].
    pub(crate) fn abandon_checkpoint(&mut self, now: Time) {
        self.checkpoints.give_up(now);
    }

    pub(crate) fn checkpoint_deadline(&self, core: &Core) -> Option<Time> {
        self.checkpoints.deadline(|| due_at(core, self.machine()))
    }

    pub(crate) const fn latest_checkpoint(&self) -> Option<CheckpointReport> {
        self.checkpoints.latest
    }

    /// This node has reached a checkpoint: it reports its state to all members.
    pub(crate) fn reached_checkpoint(&mut self, core: &mut Core, report: CheckpointReport) {
        self.checkpoints.reached(core.me(), report);
        let CheckpointReport { index, hash } = report;
        core.send_to_all(|out| encode_checkpoint_report(index, hash, out));
        self.compare_states(core, report.index);
    }

    /// A member has reported its state at a checkpoint.
    pub(crate) fn receive_report(
        &mut self,
        core: &mut Core,
        from: Member,
        report: CheckpointReport,
    ) {
        self.checkpoints.keeper.hear(from, report);
        self.compare_states(core, report.index);
    }

    /// Compares the reports at a checkpoint, and acts on the verdict.
    fn compare_states(&mut self, core: &mut Core, index: Index) {
        let (_, members) = core.raft().configuration();
        match self.checkpoints.judge(core.me(), index, members) {
            CheckpointVerdict::Undecided | CheckpointVerdict::Agrees => {}
            CheckpointVerdict::Disputed => {
                let latest = self.checkpoints.latest;
                if let Some(report) = latest.filter(|report| report.index == index) {
                    core.notice(Notice::Disputed(report));
                }
            }
            CheckpointVerdict::Differs { majority } => {
                core.fail(Halt::Differs(differs(index, majority)))
            }
        }
    }

    /// The members have changed. A dispute ends if the member that reported another state was
    /// removed.
    pub(crate) fn review_dispute(&mut self, core: &mut Core) {
        // Among the new members, a majority may agree at the dispute's last checkpoint.
        if self.checkpoints.disputed().is_some() {
            self.compare_states(core, self.checkpoints.last_disputed);
        }
        // If not, its first checkpoint shows whether the contradicting member is gone.
        if let Some(index) = self.checkpoints.disputed() {
            self.compare_states(core, index);
        }
    }

    /// Whether the snapshot may contain the wrong state: at its last entry or an earlier
    /// checkpoint, the members report different states, and none has a majority.
    pub(crate) fn is_disputed(&self, snapshot: SnapshotId) -> bool {
        self.checkpoints.disputed().is_some_and(|since| since <= snapshot.last.index)
    }

    pub(crate) fn dispute_problem(&self) -> Option<Problem> {
        let index = self.checkpoints.disputed()?;
        Some(("state_disputed", format!("the nodes have different states at entry {index}")))
    }
}

/// When the next key or session expires, by the clock of this leader.
fn due_at(core: &Core, machine: &dyn Service) -> Option<Time> {
    let left = machine.due()?.0.saturating_sub(core.raft().log_time().0);
    Some(core.now() + Duration::from_nanos(left))
}

fn differs(index: Index, majority: u128) -> String {
    format!(
        "the state of this node at entry {index} differs from that of a majority (state hash \
         {majority:032x}). Its log is intact: start the node again, and it rebuilds its state from \
         the log before it serves clients. If this happens again, the memory of this host is \
         faulty, or the state machine isn't deterministic"
    )
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, MemberInfo, MemberRole, NodeId};

    use super::*;

    const PLAIN: Option<Checkpoint> = Some(Checkpoint { snapshot: false });

    fn at(milliseconds: u64) -> Time {
        Time::ZERO + Duration::from_millis(milliseconds)
    }

    #[test]
    fn a_checkpoint_follows_many_changes_or_a_second_of_quiet() {
        let mut checkpoints = Checkpoints::default();
        assert_eq!(checkpoints.propose(at(0), || None), None);
        checkpoints.applied(EntryKind::COMMAND, at(100));
        assert_eq!(checkpoints.propose(at(1099), || None), None);
        assert_eq!(checkpoints.propose(at(1100), || None), PLAIN);
        assert_eq!(checkpoints.propose(at(1200), || Some(at(0))), None, "one at a time");
        checkpoints.applied(EntryKind::CHECKPOINT, at(1200));
        for _ in 0..MAX_CHANGES {
            assert_eq!(checkpoints.propose(at(1300), || None), None);
            checkpoints.applied(EntryKind::COMMAND, at(1300));
        }
        assert_eq!(checkpoints.propose(at(1300), || None), PLAIN);
    }

    #[test]
    fn a_quiet_cluster_gets_a_checkpoint_only_when_something_expires() {
        let mut checkpoints = Checkpoints::default();
        assert_eq!(checkpoints.propose(at(5000), || None), None);
        assert_eq!(
            checkpoints.propose(at(5500), || Some(at(0))),
            None,
            "checked only once a second"
        );
        assert_eq!(checkpoints.propose(at(6000), || Some(at(0))), PLAIN);
        checkpoints.applied(EntryKind::CHECKPOINT, at(6001));
        assert_eq!(checkpoints.deadline(|| None), Some(at(6001)));
        assert_eq!(
            checkpoints.propose(at(6001), || Some(at(0))),
            PLAIN,
            "one entry doesn't remove everything that has expired"
        );
    }

    #[test]
    fn while_there_are_reads_keys_are_deleted_as_soon_as_they_expire() {
        let mut checkpoints = Checkpoints::default();
        let expires = || Some(at(5700));
        assert_eq!(checkpoints.propose(at(5000), expires), None);
        assert_eq!(checkpoints.deadline(expires), Some(at(6000)), "nobody reads");
        checkpoints.read(at(5500));
        assert_eq!(checkpoints.deadline(expires), Some(at(5700)));
        assert_eq!(checkpoints.propose(at(5699), expires), None);
        assert_eq!(checkpoints.propose(at(5700), expires), PLAIN);
        checkpoints.applied(EntryKind::CHECKPOINT, at(5701));
        let expires = || Some(at(6500));
        assert_eq!(checkpoints.propose(at(5701), expires), None);
        assert_eq!(checkpoints.deadline(expires), Some(at(6701)), "the read was a second before");
        assert_eq!(checkpoints.propose(at(6500), expires), None);
        assert_eq!(checkpoints.propose(at(6701), expires), PLAIN);
    }

    #[test]
    fn a_refused_checkpoint_is_not_repeated_at_once_for_a_read() {
        let mut checkpoints = Checkpoints::default();
        checkpoints.read(at(5000));
        assert_eq!(checkpoints.propose(at(5000), || Some(at(5000))), PLAIN);
        checkpoints.give_up(at(5000));
        assert_eq!(checkpoints.propose(at(5001), || Some(at(5000))), None);
        assert_eq!(checkpoints.deadline(|| Some(at(5000))), Some(at(6000)));
    }

    #[test]
    fn a_refused_checkpoint_is_proposed_again_later() {
        let mut checkpoints = Checkpoints::default();
        checkpoints.applied(EntryKind::COMMAND, at(0));
        assert_eq!(checkpoints.propose(at(1000), || None), PLAIN);
        checkpoints.give_up(at(1000));
        assert_eq!(checkpoints.propose(at(1500), || None), None);
        assert_eq!(checkpoints.propose(at(2000), || None), PLAIN);
    }

    #[test]
    fn a_snapshot_that_is_wanted_brings_a_checkpoint_at_once() {
        let snapshot = Some(Checkpoint { snapshot: true });
        let mut checkpoints = Checkpoints::default();
        assert_eq!(checkpoints.propose_for_snapshot(), snapshot);
        assert_eq!(checkpoints.propose_for_snapshot(), None, "one at a time");
        checkpoints.give_up(at(2));
        assert_eq!(checkpoints.propose_for_snapshot(), snapshot, "the last one was refused");
        checkpoints.applied(EntryKind::CHECKPOINT, at(3));
        assert_eq!(checkpoints.propose_for_snapshot(), snapshot);
    }

    fn member(number: u16) -> Member {
        Member { id: NodeId::new(number).unwrap(), incarnation: Incarnation(number.into()) }
    }

    fn voters(numbers: &[u16]) -> Configuration {
        let info = |&number: &u16| MemberInfo {
            id: member(number).id,
            incarnation: Some(member(number).incarnation),
            standing: MemberRole::Voter,
            address: String::new(),
        };
        Configuration::new(numbers.iter().map(info).collect())
    }

    /// Node 1 after checkpoint 10, at which node 2 has another state, and after 100 later
    /// checkpoints that only node 1 has reported.
    fn long_disputed(members: &Configuration) -> Checkpoints {
        let mut checkpoints = Checkpoints::default();
        let report = |index, hash| CheckpointReport { index: Index(index), hash };
        checkpoints.keeper.hear(member(2), report(10, 8));
        for index in 10..=110 {
            checkpoints.reached(member(1), report(index, 7));
            checkpoints.judge(member(1), Index(index), members);
        }
        checkpoints
    }

    #[test]
    fn a_dispute_lasts_until_a_majority_agrees_however_many_checkpoints_that_takes() {
        let members = voters(&[1, 2, 3]);
        let mut checkpoints = long_disputed(&members);
        assert_eq!(checkpoints.disputed(), Some(Index(10)));
        checkpoints.keeper.hear(member(3), CheckpointReport { index: Index(110), hash: 7 });
        assert_eq!(checkpoints.judge(member(1), Index(110), &members), CheckpointVerdict::Agrees);
        assert_eq!(checkpoints.disputed(), None);
    }

    #[test]
    fn a_dispute_ends_when_the_member_is_removed_that_has_the_other_state() {
        let mut checkpoints = long_disputed(&voters(&[1, 2, 3]));
        checkpoints.judge(member(1), Index(10), &voters(&[1, 2, 3, 4]));
        assert_eq!(checkpoints.disputed(), Some(Index(10)), "it is still there");
        checkpoints.judge(member(1), Index(10), &voters(&[1, 3]));
        assert_eq!(checkpoints.disputed(), None);
    }
}
