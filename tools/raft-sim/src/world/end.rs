//! The end of a world: nothing fails any more, and the cluster must recover.

use std::time::Duration;

use raft_model::LogId;
use raft_server::driver::Driver;
use raft_state::kv::FEATURE_LEVEL;

use super::clients::Client;
use super::host::{Host, State};
use super::invariants::Seen;
use super::journal;
use super::network::Weather;
use super::process::Death;
use super::queue::Event;
use super::{Fault, Phase, World};

/// How many election timeouts it may take until there is a leader.
const FOR_A_LEADER: u32 = 10;

/// How many election timeouts it may take until all nodes are equal and all calls answered.
const FOR_THE_REST: u32 = 100;

/// How long the effects of earlier faults may last: connections that have to time out, and pauses
/// after failed calls.
const AFTERMATH: Duration = Duration::from_secs(20);

/// Operations of a disk that take longer than this aren't waited for.
const SOON: u64 = 500_000_000;

/// The same while there is no leader: failed calls are repeated after two seconds at most.
const BEFORE_A_LEADER: Duration = Duration::from_secs(4);

/// As much again for each old address at which nodes may still call a node that has moved.
const WHERE_NODES_MOVE: Duration = Duration::from_secs(6);

/// How often the recovery is checked.
const CHECK_UP: u64 = 20_000_000;

impl World {
    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.phase = Phase::Healed;
        self.healed_at = self.now;
        self.note(None, || "all faults end".to_owned());
        let mut network = self.network.borrow_mut();
        network.heal();
        network.weather = Weather { window: network.weather.window, ..Weather::CALM };
        drop(network);
        self.stop_clones();
        let losses = self.losses();
        for machine in 0..self.hosts.len() {
            self.hosts[machine].feature_level = FEATURE_LEVEL;
            let is_older = self.runs_earlier_version(machine);
            if losses.contains(&machine) {
                self.kill_if_alive(machine, Death::PowerCut);
                self.hosts[machine].state = State::Gone("it never comes back".to_owned());
                self.note(Some(machine), || "never comes back".to_owned());
                continue;
            }
            let host = &self.hosts[machine];
            let is_stuck = host.disk_until.max(host.busy_until) > self.now + SOON;
            if host.disk.is_read_only() {
                self.kill_if_alive(machine, Death::PowerCut);
            } else if is_stuck || is_older {
                self.kill_if_alive(machine, Death::Killed);
            }
            let host = &mut self.hosts[machine];
            host.disk.heal(self.now);
            host.paused_until = host.paused_until.min(self.now);
            if host.state == State::Off {
                // A process begins later if its disk is still busy with operations of the last
                // process.
                let at = host.disk_until.max(self.now);
                self.healed_at = self.healed_at.max(at);
                self.queue.push(at, Event::Start { machine });
            } else if host.state == State::Up {
                self.hosts[machine].process.turn_at = None;
                self.plan_turn(machine, self.now);
            }
        }
        self.operators().for_each(|operator| operator.is_careful = true);
        self.queue.push(self.now + CHECK_UP, Event::CheckUp);
    }

    /// Kills the process of a machine, if there is one.
    pub(super) fn kill_if_alive(&mut self, machine: usize, death: Death) {
        if self.hosts[machine].is_alive() {
            self.kill(machine, death);
        } else if death == Death::PowerCut {
            self.hosts[machine].disk.power_cut(self.now);
        }
    }

    /// Checks whether the cluster has recovered in time.
    pub(super) fn check_up(&mut self) {
        let since = Duration::from_nanos(self.now.saturating_sub(self.healed_at));
        let election = self.scenario.election_timeout;
        let has_leader = self.leader_can_commit();
        let before_a_leader = match self.scenario.has(Fault::Moves) {
            true => BEFORE_A_LEADER + WHERE_NODES_MOVE,
            false => BEFORE_A_LEADER,
        };
        // Clients that seldom call may be pausing, and a call that began before may fail.
        let pauses = self.clients.iter().map(Client::longest_pause).max().unwrap_or_default();
        if !self.scenario.has_atlas {
            // Too much may be lost for the cluster to recover. But no node may have broken a
            // promise.
            if since > AFTERMATH {
                self.phase = Phase::Over;
                return self.check_history();
            }
            return self.queue.push(self.now + CHECK_UP, Event::CheckUp);
        }
        match self.phase {
            Phase::Healed => {
                self.has_led |= has_leader;
                if has_leader && self.has_waiting_applicant() {
                    self.correct_files_of_applicants();
                    if self.clients.iter().any(|client| client.transfers_leadership) {
                        journal::mark_case("has transfers while an applicant waits");
                    }
                    // A leader replaces a member only after it has itself missed it for seconds.
                    self.clients.iter_mut().for_each(|client| client.transfers_leadership = false);
                }
                let is_repaired =
                    has_leader && !self.needs_repair() && !self.has_waiting_applicant();
                let are_served = self.clients.iter().all(|it| it.answered_at > self.healed_at)
                    && self.gates.are_served_after(self.healed_at);
                if is_repaired && are_served {
                    self.note(None, || format!("serves again after {since:?}"));
                    self.phase = Phase::Quiet;
                    self.clients.iter_mut().for_each(|client| client.is_done = true);
                    self.visitors.iter_mut().for_each(|visitor| visitor.is_done = true);
                } else if since > FOR_A_LEADER * election + before_a_leader && !self.has_led {
                    return self.not_back("no node leads", since);
                } else if since > FOR_THE_REST * election + 3 * AFTERMATH + 2 * pauses {
                    let what = match are_served {
                        true => "the members aren't repaired",
                        false => "not every client is served",
                    };
                    return self.not_back(what, since);
                }
            }
            Phase::Quiet => {
                let unfinished = self.gates.unfinished();
                let are_idle = self.clients.iter().all(Client::is_idle) && unfinished.is_none();
                if self.are_alike() && are_idle {
                    return self.final_checks();
                }
                if since > 2 * FOR_THE_REST * election + 6 * AFTERMATH + 2 * pauses {
                    let what =
                        unfinished.as_deref().unwrap_or("the nodes don't reach the same state");
                    return self.not_back(what, since);
                }
            }
            Phase::Faulty | Phase::Over => return,
        }
        self.queue.push(self.now + CHECK_UP, Event::CheckUp);
    }

    fn not_back(&mut self, what: &str, since: Duration) {
        let state = |(host, seen): (&Host, &Seen)| {
            let (state, Seen { term, last, commit, applied, .. }) = (&host.state, seen);
            format!("{state:?} term {term} last {last} commit {commit} applied {}", applied.index)
        };
        let states = self.hosts.iter().zip(&self.seen).map(state).collect::<Vec<_>>().join("; ");
        self.found(format!("liveness: {what} {since:?} after the faults ended: {states}"));
    }

    pub(super) fn leader_can_commit(&self) -> bool {
        let Some(raft) = self.leading() else { return false };
        raft.id(raft.commit()).map(|id| id.term) == raft.leads()
    }

    /// Whether all running nodes have the same state and know it.
    fn are_alike(&self) -> bool {
        let (Some(leader), Some(raft)) = (self.leader(), self.leading()) else { return false };
        let (last, (_, members)) = (raft.last(), raft.configuration());
        // A change of the members that has begun must finish.
        !members.is_joint()
            && !members.is_prepared()
            && self.has_newest_level(leader)
            && (0..self.hosts.len()).filter(|machine| self.is_needed(*machine)).all(|machine| {
                let seen = &self.seen[machine];
                self.is_up(machine)
                    && seen.last == last
                    && seen.commit == last.index
                    && seen.applied == last
            })
    }

    /// Whether a machine must have the common state at the end.
    fn is_needed(&self, machine: usize) -> bool {
        let host = &self.hosts[machine];
        !host.is_gone() && (self.is_member(machine) || self.has_vacancy_for(machine))
    }

    /// The checks at the end.
    fn final_checks(&mut self) {
        self.phase = Phase::Over;
        let hashes: Vec<u128> = self.needed_drivers().map(Driver::state_hash).collect();
        if hashes.iter().any(|hash| *hash != hashes[0]) {
            return self.found(format!("the states differ in the end: {hashes:x?}"));
        }
        #[cfg(feature = "store")]
        if self.scenario.runs_store()
            && let Err(text) = self.check_store()
        {
            return self.found(text);
        }
        self.check_history();
    }

    fn needed_drivers(&self) -> impl Iterator<Item = &Driver> {
        let needed = (0..self.hosts.len()).filter(|machine| self.is_needed(*machine));
        needed.filter_map(|machine| self.hosts[machine].driver())
    }

    /// Records what the store contains in the end, and checks the workers and the gates against that.
    #[cfg(feature = "store")]
    fn check_store(&mut self) -> Result<(), String> {
        let Some(driver) = self.needed_drivers().next() else { return Ok(()) };
        let view = raft_kv_server::store_of(driver).view();
        let time_us = self.now / 1000;
        // The changes by payments are checked by their own rules.
        let recorded = view.range(b"").filter(|(key, _)| key < &&b"t"[..]);
        self.history.contents(time_us, view.applied().index, recorded);
        self.check_batches(&view)?;
        self.check_gates(&view)
    }

    fn check_history(&mut self) {
        let verdict = self.history.check();
        self.undecided = verdict.undecided.iter().map(ToString::to_string).collect();
        if !verdict.findings.is_empty() {
            self.found(verdict.to_string());
        }
        let cluster = &self.cluster;
        let is_committed = |index, term| cluster.committed_term(index) == Some(term);
        let finding = self.visits.check(is_committed).or_else(|| self.history.payments.check());
        let finding = finding.or_else(|| self.history.leaders.check());
        let check_lifetimes = || {
            let is_committed = |id: LogId| is_committed(id.index, id.term);
            self.history.lifetimes.check(is_committed, self.scenario.max_drift_ppm()).err()
        };
        if let Some(finding) = finding.or_else(check_lifetimes) {
            self.found(finding);
        }
    }
}
