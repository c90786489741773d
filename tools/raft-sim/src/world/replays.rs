//! Slow replays: a node that starts takes many election timeouts to apply its log. Meanwhile it stores entries
//! and votes, so it may be elected.
//!
//! In a *calm* world, only crashes and stops disturb the cluster. There it is known how long clients may have to
//! wait while a node could serve them. That is checked twice in each election timeout.

use raft_model::{Index, Term};
use raft_server::driver::Driver;
use raft_storage::FileWork;

use super::host::Host;
use super::random::Random;
use super::{Fault, Scenario, World, journal};

/// The least and the most election timeouts that a slow replay takes. The most is below the time after which a
/// node takes its disk for stalled.
const REPLAY_TIMEOUTS: (u64, u64) = (4, 20);

/// How many of a thousand replays are slow.
const SLOW_PERMILLE: u64 = 700;

/// How many checks in a row may find no node that serves. That allows for a lease and several split votes.
const UNSERVED_CHECKS: u32 = 14;

/// How many of these may find the same leader, which still replays its log.
const REPLAYING_LEADER_CHECKS: u32 = 3;

#[derive(Debug)]
pub(super) struct Replays {
    random: Random,
    /// `None` if the last check found a node that serves, or none that could.
    wait: Option<Wait>,
}

/// A time in which no node serves clients, although one could.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// How many processes had ended when it began. The next end is a new fault, and begins a new wait.
    ended_processes: u64,
    checks: u32,
    /// The term of the leader at the last check, if that replayed its log.
    replaying_leader: Option<Term>,
    /// How many checks in a row have found that leader.
    leader_checks: u32,
}

impl Replays {
    pub(super) fn new(scenario: &Scenario) -> Replays {
        Replays { random: Random::stream(scenario.seed, "replays"), wait: None }
    }
}

impl World {
    /// How much longer the file thread takes for this work, if it is the first read of a replay.
    pub(super) fn delay_of_replay(&mut self, machine: usize, work: &FileWork) -> u64 {
        let FileWork::Read { first, .. } = work else { return 0 };
        let may_strike = self.may_strike(Fault::SlowReplays);
        let host = &mut self.hosts[machine];
        let is_replay = replays(host) && *first == applied(host).next();
        if !may_strike || !is_replay || std::mem::replace(&mut host.process.has_begun_replay, true)
        {
            return 0;
        }
        if !self.replays.random.permille(SLOW_PERMILLE) {
            return 0;
        }
        let (least, most) = REPLAY_TIMEOUTS;
        let delay = self.replays.random.between(least, most) * self.faults.election;
        journal::mark("world", "slow replay");
        self.note(Some(machine), || format!("takes {delay} ns to replay its log"));
        delay
    }

    /// In a calm world, checks that clients don't wait for long while a node could serve them.
    pub(super) fn check_service(&mut self) {
        let earlier = self.replays.wait.take();
        if !self.scenario.is_calm || !self.has_formed() || self.leader_serves() {
            return;
        }
        let Some(able) = self.node_that_could_serve() else { return };
        let ended_processes = self.hosts.iter().map(|host| host.epoch).sum();
        let earlier = earlier.filter(|wait| wait.ended_processes == ended_processes);
        let leader = self.leader().map(|machine| &self.hosts[machine]);
        let replaying_leader =
            leader.filter(|host| replays(host)).and_then(|host| host.raft()?.leads());
        let with_same_leader = earlier
            .filter(|wait| replaying_leader.is_some() && wait.replaying_leader == replaying_leader);
        let checks = earlier.map_or(0, |wait| wait.checks + 1);
        let leader_checks = with_same_leader.map_or(0, |wait| wait.leader_checks + 1);
        self.replays.wait = Some(Wait { ended_processes, checks, replaying_leader, leader_checks });
        let what = if leader_checks > REPLAYING_LEADER_CHECKS {
            "for a leader that replays its log"
        } else if checks > UNSERVED_CHECKS {
            "too long for a leader"
        } else {
            return;
        };
        self.found(format!("clients wait {what}, although node {} could serve", able + 1));
    }

    /// Whether there is a leader that has applied an entry of its own term.
    fn leader_serves(&self) -> bool {
        let driver = self.leader().and_then(|machine| self.hosts[machine].driver());
        driver.is_some_and(|driver| driver.raft().leads() == Some(driver.state().applied().term))
    }

    /// A node that has applied all that any running node has to replay, if a majority runs. It must need
    /// no entry from a disk that is busy with a replay. There is none while a node stops, since a leader
    /// may then take its time to answer requests.
    fn node_that_could_serve(&self) -> Option<usize> {
        let running = || self.hosts.iter().filter(|host| host.driver().is_some());
        let is_stopping =
            |host: &Host| host.server.as_ref().is_some_and(|server| server.leaves_for().is_some());
        if running().count() <= self.scenario.nodes / 2 || running().any(is_stopping) {
            return None;
        }
        let replay_end = running().map(|host| host.process.last_at_start).max()?;
        self.hosts.iter().position(|host| {
            // A long job, such as one that applies a heavy entry, gives a node a backlog of its own.
            let has_long_job = host.process.job.as_ref().is_some_and(|job| job.is_long);
            let is_free = host.driver().is_some() && !has_long_job;
            if has_long_job {
                journal::mark_case("can't take over because of a long job");
            }
            is_free && applied(host) >= replay_end && !self.needs_disk_of_replaying_leader(host)
        })
    }

    /// Whether a node lacks an entry that the leader got after its start, but has dropped from memory since.
    fn needs_disk_of_replaying_leader(&self, host: &Host) -> bool {
        let leader = self.leader().map(|machine| &self.hosts[machine]);
        let replaying = leader.filter(|leader| replays(leader)).and_then(Host::raft);
        let Some((leader, node)) = replaying.zip(host.raft()) else { return false };
        let needs_disk = node.last().index.next() < leader.first_in_memory();
        if needs_disk {
            journal::mark_case("needs an entry from the disk of a leader that replays");
        }
        needs_disk
    }
}

/// Whether a node hasn't applied the log that its process began with. The bootstrap entry alone needs no
/// replay.
pub(super) fn replays(host: &Host) -> bool {
    let last = host.process.last_at_start;
    last > Index(1) && applied(host) < last
}

fn applied(host: &Host) -> Index {
    host.driver().map(Driver::state).map_or(Index::ZERO, |state| state.applied().index)
}
