//! Schedules and injects random faults. All times and durations are in nanoseconds.

mod accidents;
pub(super) mod address_changes;
pub(super) mod auto_joins;
pub(super) mod bootstraps;
mod corruption;
mod directory_copies;
pub(super) mod drills;
mod interruptions;
pub(super) mod latecomer;
mod leadership_transfers;
mod lost_directories;
mod random_copies;
pub(super) mod slow_replays;
mod snapshot_transfers;
pub(crate) mod upgrades;

use std::time::Duration;

use super::event_queue::SimEvent;
use super::host::process::CrashKind;
use super::host::{HostState, StopProgress};
use super::random::Random;
use super::report::recorder;
use super::{Fault, Scenario, Simulation, SimulationPhase};

/// The faults that keep a node from receiving messages from its peers.
const ISOLATING_FAULTS: [Fault; 4] = [Fault::Crashes, Fault::PowerCuts, Fault::Pauses, Fault::Cuts];

/// The faults that last for the whole simulation or have their own schedule.
const SEPARATELY_SCHEDULED_FAULTS: [Fault; 23] = [
    Fault::Delays,
    Fault::DiskErrors,
    Fault::FullDisks,
    Fault::Changes,
    Fault::Walls,
    Fault::Losses,
    Fault::Latecomers,
    Fault::Bootstraps,
    Fault::Upgrades,
    Fault::Executions,
    Fault::Etcd,
    Fault::Drills,
    Fault::Priorities,
    Fault::Dispatchers,
    Fault::Gates,
    Fault::SlowReplays,
    Fault::AutoJoins,
    Fault::Accidents,
    Fault::Copies,
    Fault::Overloads,
    Fault::Guards,
    Fault::Flows,
    Fault::Groups,
];

#[derive(Debug)]
pub(super) struct FaultInjector {
    pub(super) rng: Random,
    /// The fault kinds that are injected at random times.
    kinds: Vec<Fault>,
    mean_interval: u64,
    /// The duration of the next fault. `None` makes it random.
    fixed_duration: Option<u64>,
    /// The election timeout, in nanoseconds.
    pub(super) election_timeout: u64,
    /// The host that the last fault targeted.
    last_target: usize,
    /// The hosts whose disks may lose durable data. They are a minority, so every quorum of the
    /// other hosts has an intact copy of each committed entry.
    pub(super) data_loss_hosts: Vec<usize>,
}

impl FaultInjector {
    pub(super) fn new(scenario: &Scenario) -> FaultInjector {
        let is_randomly_timed = |fault: &Fault| !SEPARATELY_SCHEDULED_FAULTS.contains(fault);
        let mut rng = Random::stream(scenario.seed, "faults");
        // If all nodes were wiped, they would correctly bootstrap a new cluster.
        let max_victims = if !scenario.limits_data_loss {
            scenario.initial_nodes - 1
        } else if scenario.has_fault(Fault::Changes) || scenario.has_fault(Fault::Bootstraps) {
            // These faults may need the data of every voter, so no fixed minority is expendable.
            0
        } else {
            (scenario.initial_nodes - 1) / 2
        };
        let mut data_loss_hosts: Vec<usize> = (0..scenario.initial_nodes).collect();
        while data_loss_hosts.len() > max_victims {
            data_loss_hosts.remove(rng.below(data_loss_hosts.len() as u64) as usize);
        }
        FaultInjector {
            data_loss_hosts,
            rng,
            kinds: scenario.faults.iter().copied().filter(is_randomly_timed).collect(),
            mean_interval: scenario.fault_interval_nanos,
            fixed_duration: None,
            election_timeout: scenario.election_timeout.as_nanos() as u64,
            last_target: 0,
        }
    }

    /// Chooses one of the hosts whose disks may lose durable data.
    pub(super) fn choose_data_loss_host(&mut self) -> Option<usize> {
        self.rng.pick(&self.data_loss_hosts).copied()
    }
}

impl Simulation {
    /// Whether the scenario has this fault and faults are still being injected.
    pub(super) fn is_fault_active(&self, fault: Fault) -> bool {
        self.phase == SimulationPhase::Faulty && self.scenario.has_fault(fault)
    }

    /// Schedules a kill of the host's current process.
    pub(super) fn schedule_kill(&mut self, host_id: usize, at: u64, crash_kind: CrashKind) {
        self.queue.push(
            at,
            SimEvent::Kill { host_id, generation: self.hosts[host_id].generation, crash_kind },
        );
    }

    pub(super) fn schedule_next_fault(&mut self) {
        if self.faults.kinds.is_empty() || self.phase != SimulationPhase::Faulty {
            return;
        }
        // Sometimes the next fault comes while the cluster is still busy with this one.
        let interval = if self.faults.rng.permille(300) {
            self.faults.mean_interval.min(self.faults.election_timeout)
        } else {
            self.faults.mean_interval
        };
        let interval = self.faults.rng.below(2 * interval) + 1;
        self.queue.push(self.now + interval, SimEvent::Fault);
    }

    /// Called when a host starts a rare, lengthy operation. Often schedules more faults right away,
    /// which tend to hit that host or its leader.
    pub(super) fn schedule_follow_up_faults(&mut self, host_id: usize) {
        self.faults.last_target = host_id;
        while self.faults.rng.permille(500) {
            let delay = self.faults.rng.log_uniform(100_000, self.faults.election_timeout);
            self.queue.push(self.now + delay, SimEvent::FollowUpFault);
        }
    }

    pub(super) fn inject_random_fault(&mut self) {
        if self.phase != SimulationPhase::Faulty {
            return;
        }
        if self.scenario.has_short_logs && self.faults.rng.permille(400) {
            return self.inject_long_outage();
        }
        let has_interruptions = self.scenario.has_fault(Fault::Interruptions);
        if has_interruptions && !self.scenario.has_short_logs && self.faults.rng.permille(300) {
            return self.silence_leader();
        }
        let Some(kind) = self.faults.rng.pick(&self.faults.kinds).copied() else { return };
        let host_id = self.faults.rng.below(self.hosts.len() as u64) as usize;
        let host_id = self.choose_preferred_target().unwrap_or(host_id);
        self.inject_fault(kind, host_id);
    }

    /// Takes a follower offline for so long that it needs a snapshot. It returns while faults are
    /// still being injected.
    fn inject_long_outage(&mut self) {
        let leader = self.leader_host();
        let followers: Vec<usize> =
            (0..self.scenario.initial_nodes).filter(|host_id| Some(*host_id) != leader).collect();
        let Some(host_id) = self.faults.rng.pick(&followers).copied() else { return };
        let kinds =
            self.faults.kinds.iter().copied().filter(|fault| ISOLATING_FAULTS.contains(fault));
        let kinds: Vec<Fault> = kinds.collect();
        let Some(kind) = self.faults.rng.pick(&kinds).copied() else { return };
        let (min_duration, max_duration) =
            (3 * self.faults.election_timeout, self.scenario.duration.as_nanos() as u64 / 4);
        let duration =
            self.faults.rng.log_uniform(min_duration, max_duration.max(min_duration + 1));
        self.inject_fault_with_duration(kind, host_id, duration);
        if self.faults.rng.permille(500) {
            // The next leader may have kept less of its log than the one that waited for this node.
            let at = self.now + self.faults.rng.below(duration);
            self.queue.push(at, SimEvent::DisruptLeader);
        }
    }

    /// Injects a fault with a fixed duration.
    pub(super) fn inject_fault_with_duration(
        &mut self,
        kind: Fault,
        host_id: usize,
        duration: u64,
    ) {
        self.faults.fixed_duration = Some(duration);
        self.inject_fault(kind, host_id);
        self.faults.fixed_duration = None;
    }

    pub(super) fn inject_fault(&mut self, kind: Fault, host_id: usize) {
        self.faults.last_target = host_id;
        match kind {
            Fault::Breaks => {
                let notify_both = self.faults.rng.permille(600);
                let owners = self.network.borrow_mut().reset_random_connection(notify_both);
                if let Some((a, b)) = owners {
                    self.log_event(None, || {
                        format!("breaks the connection between {a:?} and {b:?}")
                    });
                }
            }
            Fault::Cuts => self.inject_partition(host_id),
            Fault::Crashes => self.inject_crash(host_id, CrashKind::ProcessKill),
            Fault::SlowDisks => {
                let until = self.now + self.choose_fault_duration();
                self.stall_disk(host_id, until);
            }
            Fault::Rot => self.inject_bit_rot(),
            Fault::Misdirects => self.inject_misdirected_write(),
            Fault::LostFiles => self.inject_file_loss(),
            Fault::Wipes => self.inject_wipe(),
            Fault::Backups => self.back_up_or_restore(),
            Fault::Clones => self.clone_node(),
            Fault::Moves => self.move_host(host_id),
            Fault::PowerCuts => self.inject_power_loss(host_id),
            Fault::Pauses => self.inject_pause(host_id),
            Fault::Clocks => {
                self.log_event(Some(host_id), || {
                    "gets a different clock at its next start".to_owned()
                });
                self.inject_clock_jump(host_id);
            }
            Fault::Stops => self.request_shutdown(host_id),
            Fault::Interruptions => self.silence_leader(),
            // See `SEPARATELY_SCHEDULED_FAULTS`.
            _ => {}
        }
    }

    /// Biases faults towards the leader and the previous target. Returns `None` for no preference.
    fn choose_preferred_target(&mut self) -> Option<usize> {
        match self.faults.rng.below(10) {
            0..5 => self.leader_host(),
            5..7 => Some(self.faults.last_target),
            _ => None,
        }
    }

    pub(super) fn choose_fault_duration(&mut self) -> u64 {
        if let Some(duration) = self.faults.fixed_duration {
            return duration;
        }
        let election_timeout = self.faults.election_timeout;
        // Some faults last so long that the node needs a snapshot afterwards.
        if self.faults.rng.permille(250) {
            self.faults.rng.log_uniform(election_timeout * 5, election_timeout * 80)
        } else {
            self.faults.rng.log_uniform(election_timeout / 20 + 1, election_timeout * 30)
        }
    }

    /// Cuts one link, isolates one node, or splits the nodes into two groups, in one direction or
    /// in both.
    fn inject_partition(&mut self, host_id: usize) {
        recorder::mark("world", "partitioned");
        let host_count = self.hosts.len();
        let (shape, is_symmetric) = (self.faults.rng.below(5), self.faults.rng.permille(500));
        let group_mask = self.faults.rng.below(1 << host_count);
        let peer =
            (host_id + 1 + self.faults.rng.below(host_count as u64 - 1) as usize) % host_count;
        let is_cut = |from: usize, to: usize| match shape {
            0 => (from, to) == (host_id, peer),
            1 | 2 => from == host_id,
            3 => to == host_id,
            _ => group_mask >> from & 1 == 1 && group_mask >> to & 1 == 0,
        };
        let until = self.now + self.choose_fault_duration();
        for from in 0..host_count {
            for to in 0..host_count {
                if from != to && (is_cut(from, to) || is_symmetric && is_cut(to, from)) {
                    self.cut_link(from, to, until);
                }
            }
        }
    }

    pub(super) fn cut_link(&mut self, from: usize, to: usize, until: u64) {
        self.network.borrow_mut().set_link_cut(from, to, true);
        self.queue.push(until, SimEvent::RestoreLink { from, to });
        self.log_event(None, || format!("cuts the link from {} to {}", from + 1, to + 1));
    }

    /// Partitions a host from the first `host_count` hosts, in both directions.
    pub(super) fn isolate(&mut self, host_id: usize, host_count: usize, until: u64) {
        for peer in (0..host_count).filter(|peer| *peer != host_id) {
            self.cut_link(host_id, peer, until);
            self.cut_link(peer, host_id, until);
        }
    }

    /// Kills a process, in half of the cases in the middle of a disk operation.
    fn inject_crash(&mut self, host_id: usize, crash_kind: CrashKind) {
        let at = self.hosts[host_id].disk.pick_crash_time(self.now, &mut self.faults.rng);
        match at.filter(|_| self.faults.rng.permille(500)) {
            Some(at) => self.schedule_kill(host_id, at, crash_kind),
            None => self.crash_and_restart(host_id, crash_kind),
        }
    }

    pub(super) fn stall_disk(&mut self, host_id: usize, until: u64) {
        self.hosts[host_id].disk.stall_until(until);
        self.log_event(Some(host_id), || format!("has a disk that stalls until {until} ns"));
    }

    /// Chooses the hosts that never return after the faults end. Before the bootstrap, all hosts
    /// are needed.
    pub(super) fn choose_lost_hosts(&mut self) -> Vec<usize> {
        let may_lose_hosts =
            self.scenario.has_fault(Fault::Losses) && self.scenario.limits_data_loss;
        if !may_lose_hosts || !self.is_bootstrapped() {
            return Vec::new();
        }
        let FaultInjector { data_loss_hosts, rng, .. } = &mut self.faults;
        data_loss_hosts.iter().copied().filter(|_| rng.permille(700)).collect()
    }

    pub(super) fn crash_and_restart(&mut self, host_id: usize, crash_kind: CrashKind) {
        if !self.hosts[host_id].is_alive() {
            return;
        }
        self.log_event(Some(host_id), || match crash_kind {
            CrashKind::ProcessKill => "is killed".to_owned(),
            CrashKind::PowerLoss => "loses power".to_owned(),
        });
        self.kill(host_id, crash_kind);
        let starts_at = self.now + self.choose_fault_duration();
        self.queue.push(starts_at, SimEvent::StartProcess { host_id });
        self.maybe_crash_again(host_id, starts_at);
    }

    /// Sometimes schedules another crash during or shortly after the restart.
    fn maybe_crash_again(&mut self, host_id: usize, starts_at: u64) {
        if !self.faults.rng.permille(250) {
            return;
        }
        let Some(crash_kind) = self.choose_crash_kind() else { return };
        let delay = self.faults.rng.log_uniform(100_000, 2 * self.faults.election_timeout);
        self.schedule_kill(host_id, starts_at + delay, crash_kind);
    }

    /// Chooses one of the crash kinds that the scenario allows.
    pub(super) fn choose_crash_kind(&mut self) -> Option<CrashKind> {
        let mut crash_kinds = vec![
            (Fault::Crashes, CrashKind::ProcessKill),
            (Fault::PowerCuts, CrashKind::PowerLoss),
        ];
        crash_kinds.retain(|(fault, _)| self.scenario.has_fault(*fault));
        self.faults.rng.pick(&crash_kinds).map(|(_, crash_kind)| *crash_kind)
    }

    /// Cuts the power of one host, or of all hosts.
    fn inject_power_loss(&mut self, host_id: usize) {
        if self.faults.rng.permille(200) {
            for host_id in 0..self.hosts.len() {
                self.crash_and_restart(host_id, CrashKind::PowerLoss);
            }
        } else {
            self.inject_crash(host_id, CrashKind::PowerLoss);
        }
    }

    fn inject_pause(&mut self, host_id: usize) {
        // A migrated virtual machine resumes before its peers can reach it at its new location.
        let is_migrated = self.faults.rng.permille(300);
        let election_timeout = self.faults.election_timeout;
        let duration = if is_migrated {
            self.faults.rng.log_uniform(election_timeout, election_timeout * 30)
        } else {
            self.choose_fault_duration()
        };
        let host = &mut self.hosts[host_id];
        let resumes_at = self.now + duration;
        host.paused_until = host.paused_until.max(resumes_at);
        let pause = Duration::from_nanos(duration);
        self.log_event(Some(host_id), || format!("is paused for {pause:?}"));
        if is_migrated {
            let until = resumes_at + self.choose_fault_duration() / 4;
            self.isolate(host_id, self.hosts.len(), until);
            self.schedule_requests_before_resume(host_id, resumes_at);
        }
    }

    /// Occasionally returns the duration of a pause for a process that has just read the clock. The
    /// input that it reads next may then be much newer than its clock reading.
    pub(super) fn choose_mid_iteration_pause(&mut self) -> Option<u64> {
        let is_active = self.is_fault_active(Fault::Pauses);
        let rng = &mut self.faults.rng;
        let election_timeout = self.faults.election_timeout;
        (is_active && rng.below(2000) == 0)
            .then(|| rng.log_uniform(election_timeout / 10, 4 * election_timeout))
    }

    /// Makes some idle clients of a paused host send their next request shortly before it resumes.
    /// They don't know that there may be a new leader by then.
    fn schedule_requests_before_resume(&mut self, host_id: usize, resumes_at: u64) {
        let node_id = self.hosts[host_id].node_id;
        for client in 0..self.clients.len() {
            let rng = &mut self.faults.rng;
            if self.clients[client].is_idle_at(node_id) && rng.permille(500) {
                let lead_time = rng.log_uniform(500_000, self.faults.election_timeout / 2);
                self.clients[client].timer.set(resumes_at - lead_time);
                self.schedule_client(client);
            }
        }
    }

    /// Makes the wall time jump immediately. A new clock rate applies only from the next start.
    fn inject_clock_jump(&mut self, host_id: usize) {
        if self.hosts[host_id].state == HostState::Stopped {
            return self.randomize_clock(host_id);
        }
        // Between a millisecond and an hour.
        let offset = self.faults.rng.log_uniform(1_000_000, 3_600_000_000_000) as i64;
        let host = &self.hosts[host_id];
        let mut clock = host.clock.get();
        clock.wall_offset_nanos = if self.faults.rng.permille(500) { offset } else { -offset };
        host.clock.set(clock);
    }

    pub(super) fn request_shutdown(&mut self, host_id: usize) {
        let host = &mut self.hosts[host_id];
        if host.state == HostState::Running && host.process.stop == StopProgress::NotRequested {
            host.process.stop = StopProgress::SignalPending;
            self.log_event(Some(host_id), || "is asked to stop".to_owned());
            self.schedule_iteration(host_id, self.now);
        }
    }
}
