//! What leaders owe the cluster. A leader that hears no quorum, whose disk stalls, or that waits
//! for a successor must not delay the others for long. This is checked twice in each election
//! timeout.

use std::time::Duration;

use raft_consensus::Raft;
use raft_model::{Member, MemberInfo, SnapshotId, Term};

use super::majorities::decides;
use super::queue::Event;
use super::replays::replays;
use super::{Phase, World, journal};

/// How many checks in a row may find a leader in a state that must end within two election
/// timeouts.
const MAX_STUCK_CHECKS: u32 = 8;

/// For how many of its own election timeouts a leader must keep a snapshot transfer that makes no
/// progress. It keeps one for ten, by a clock that may be fast.
const STILL_TIMEOUTS: u32 = 8;

/// A snapshot that is being sent to a member.
#[derive(Clone, Copy, Debug)]
struct SnapshotTransfer {
    term: Term,
    to: Member,
    snapshot: SnapshotId,
    has: u64,
    /// How many checks in a row have found no progress.
    checks: u32,
}

/// What the last check of a machine found.
#[derive(Clone, Debug, Default)]
pub(super) struct Duties {
    transfers: Vec<SnapshotTransfer>,
    /// The largest size of the log on disk since it was last to be shortened.
    log_bytes: u64,
    /// The term in which it leads, and the target of its leadership transfer.
    successor: Option<(Term, Member)>,
    /// How many checks in a row have found the same transfer.
    successor_checks: u32,
    /// How many checks in a row have found its disk stalled while a quorum of the others had more
    /// entries and could store others.
    stalled_checks: u32,
}

impl World {
    pub(super) fn schedule_leader_check(&mut self) {
        let pause = self.faults.election / 2;
        self.queue.push(self.now + pause, Event::LookAtLeaders);
    }

    pub(super) fn check_leaders(&mut self) {
        if self.phase == Phase::Over {
            return;
        }
        self.watch();
        self.mark_cases();
        self.check_service();
        self.check_leases();
        for machine in 0..self.hosts.len() {
            let last = std::mem::take(&mut self.duties[machine]);
            let transfers = self.check_transfers(machine, &last);
            let duties = self.check_leader(machine, &last).unwrap_or_default();
            let Duties { successor, successor_checks, stalled_checks, .. } = duties;
            self.duties[machine] = Duties { transfers, ..duties };
            if successor_checks > MAX_STUCK_CHECKS {
                let what = "doesn't finish its leadership transfer";
                self.found(format!("node {} {what}: {successor:?}", machine + 1));
            }
            if stalled_checks > MAX_STUCK_CHECKS {
                self.found(format!("node {} stays leader while its disk stalls", machine + 1));
            }
        }
        self.schedule_leader_check();
    }

    /// A node is about to remove what it no longer needs.
    pub(super) fn lets_go(&mut self, machine: usize) {
        let log_bytes = self.hosts[machine].disk.log_bytes();
        let duties = &mut self.duties[machine];
        duties.log_bytes = duties.log_bytes.max(log_bytes);
    }

    /// What a leader is doing, if this node is one and has had time to do anything.
    fn check_leader(&mut self, machine: usize, last: &Duties) -> Option<Duties> {
        let election = self.scenario.election_timeout;
        let host = &self.hosts[machine];
        let server = host.server.as_ref()?;
        let raft = server.driver()?.raft();
        let term = raft.leads()?;
        // After a pause, timeouts wait for the second turn, and the next pause may come before that.
        if host.paused_until.max(host.busy_until) > self.now {
            if host.paused_until > self.now + 2 * self.faults.election {
                journal::mark_case("is paused for long as leader");
            }
            return None;
        }
        if let Some(text) = leads_alone(raft, term, election) {
            self.found(text);
            return None;
        }
        if server.leaves_for().is_some() {
            return None;
        }
        let successor = raft.status().transferring.map(|target| (term, target));
        let is_stalled = self.has_stalled_disk(machine);
        let is_still = is_stalled && self.others_are_ahead(raft);
        // A leader with a stalled disk tries again and again, until another node can store its entries.
        // So does one that replays its log.
        let has_cause = is_stalled && !is_still || replays(host);
        if is_stalled && !is_still && successor.is_some() {
            journal::mark_case("hands over while the other disks stall too");
        }
        let is_same = successor.is_some() && successor == last.successor && !has_cause;
        Some(Duties {
            transfers: Vec::new(),
            log_bytes: 0,
            successor,
            successor_checks: if is_same { last.successor_checks + 1 } else { 0 },
            stalled_checks: if is_still { last.stalled_checks + 1 } else { 0 },
        })
    }

    /// Whether a slow or full disk has held up the log thread of a node for an election timeout.
    fn has_stalled_disk(&self, machine: usize) -> bool {
        self.hosts[machine]
            .process
            .log_since
            .is_some_and(|since| self.now > since + self.faults.election)
    }

    /// Whether a quorum of the others told this leader that they have more durable entries than it, and
    /// their disks go on.
    fn others_are_ahead(&self, raft: &Raft) -> bool {
        let (status, (_, members)) = (raft.status(), raft.configuration());
        let goes_on = |member: Member| {
            let mut machines = 0..self.hosts.len();
            let machine = machines.find(|machine| self.ledgers.member(*machine) == Some(member));
            machine.is_some_and(|machine| !self.has_stalled_disk(machine))
        };
        decides(members, |info| {
            let mut peers = status.peers.iter();
            let peer = peers.find(|peer| Some(peer.member) == info.identity());
            peer.is_some_and(|peer| peer.matched > raft.durable() && goes_on(peer.member))
        })
    }

    /// Checks the snapshots that a leader sends. If it removes the entries after a snapshot during
    /// the transfer, the member can't continue with that snapshot: it needs the next one at once,
    /// and perhaps forever. How far a member may lag is limited, so this only counts if the log
    /// stayed far below the limit. It doesn't count either if the snapshot was damaged.
    fn check_transfers(&mut self, machine: usize, last: &Duties) -> Vec<SnapshotTransfer> {
        let host = &self.hosts[machine];
        let Some((raft, term)) = host.raft().and_then(|raft| Some((raft, raft.leads()?))) else {
            return Vec::new();
        };
        let status = raft.status();
        let mut transfers = Vec::new();
        let mut given_up = None;
        let check_interval = self.scenario.election_timeout / 2;
        let stall_timeout = STILL_TIMEOUTS * self.scenario.election_timeout_of(machine);
        for peer in &status.peers {
            let Some((snapshot, has)) = peer.snapshot else { continue };
            let mut before = last.transfers.iter();
            let before = before.find(|last| (last.term, last.to) == (term, peer.member));
            let checks = before.filter(|it| (it.snapshot, it.has) == (snapshot, has));
            let checks = checks.map_or(0, |it| it.checks + 1);
            transfers.push(SnapshotTransfer { term, to: peer.member, snapshot, has, checks });
            if checks * check_interval >= stall_timeout {
                journal::mark_case("has a stalled snapshot transfer");
            }
            given_up = given_up.or(before.copied().filter(|before| {
                let was_moving = before.has > 0 && before.checks * check_interval < stall_timeout;
                snapshot.last.index > before.snapshot.last.index
                    && was_moving
                    && before.has < before.snapshot.bytes
                    && !self.was_rolled_back(peer.member)
            }));
        }
        let may_lag = self.scenario.snapshots.max_lag_bytes;
        let spare = 4 * self.scenario.segment_bytes + self.scenario.max_batch_bytes;
        let log_bytes = host.disk.log_bytes().max(last.log_bytes);
        if host.may_end || log_bytes + spare >= may_lag {
            return transfers;
        }
        if let Some(fallback) = status.snapshots.get(1)
            && transfers.iter().any(|it| it.snapshot.last.index < fallback.last.index)
        {
            journal::mark("world", "a log waits for a transfer");
        }
        if let Some(SnapshotTransfer { to, snapshot, has, .. }) = given_up {
            self.found(format!(
                "node {} gives up snapshot {snapshot}, of which {to:?} has {has} bytes, and its \
                 log begins at {}",
                machine + 1,
                status.base
            ));
        }
        transfers
    }

    /// A leader forgets what it has sent to a member once it learns of the member's rollback.
    fn was_rolled_back(&self, member: Member) -> bool {
        self.hosts.iter().enumerate().any(|(machine, host)| {
            host.directory.was_in_doubt && self.ledgers.member(machine) == Some(member)
        })
    }
}

/// What is wrong with a leader that no quorum has answered for two election timeouts.
fn leads_alone(raft: &Raft, term: Term, election_timeout: Duration) -> Option<String> {
    let status = raft.status();
    let (_, members) = raft.configuration();
    let is_silent = |member: &MemberInfo| {
        let mut peers = status.peers.iter();
        let peer = peers.find(|peer| Some(peer.member) == member.identity());
        peer.and_then(|peer| peer.heard_ago).is_some_and(|ago| ago > 2 * election_timeout)
    };
    decides(members, is_silent)
        .then(|| format!("most voters are silent, and the leader of {term} stays leader"))
}
