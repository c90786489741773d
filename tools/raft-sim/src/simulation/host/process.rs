//! Starts the simulated node processes, and runs their event loop iterations.
//!
//! A `generation` identifies one process on a host, so that the results for a dead process are
//! ignored.
//!
//! Times are in nanoseconds. For the checks, `self.ledgers` independently records what is durable
//! on each disk, and `self.observed` holds each process's last observed state. `recorder::mark`
//! records that the run reached a situation, and `trace.mix` adds a value to the run's hash.

use std::mem;
use std::ops::ControlFlow;

use raft_consensus::Raft;
use raft_model::Index;
use raft_ops::config::{IniSettings, TlsMode};
use raft_server::{
    BootstrapMode, DataDirectory, INCONSISTENT_MACHINE_REASON, NodeSettings, Readiness, Server,
    open_on_disk,
};
use raft_storage::RecoveryReport;

use super::clock::SimClock;
use super::sim_io::SimIo;
use super::{HostState, SimHost, StopProgress};
use crate::simulation::event_queue::SimEvent;
use crate::simulation::faults::auto_joins::AutoJoinMode;
use crate::simulation::invariants::CheckError;
use crate::simulation::invariants::tap::ObservedEvent;
use crate::simulation::network::ReadinessEvent;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Simulation};

/// The minimum and maximum duration of an event loop iteration.
const ITERATION_NANOS: (u64, u64) = (5_000, 60_000);

/// How a process crashes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CrashKind {
    /// The process is killed. The page cache survives.
    ProcessKill,
    /// The host loses power.
    PowerLoss,
}

impl Simulation {
    /// Starts a host's process, which first reads its disk. Does nothing unless the host is
    /// stopped.
    pub(crate) fn start_process(&mut self, host_id: usize) {
        if self.hosts[host_id].state != HostState::Stopped || self.is_start_delayed(host_id) {
            return;
        }
        let now = self.now;
        let seed = self.rng.next_u64();
        let state_machine = self.open_state_machine(host_id);
        let host = &mut self.hosts[host_id];
        self.network.borrow_mut().hosts[host_id].is_powered_on = true;
        self.network.borrow_mut().hosts[host_id].generation = host.generation;
        host.clock.set(SimClock { started_at: now, ..host.clock.get() });
        host.state = HostState::Starting;
        let mut rng = Random::stream(seed, "process");
        let entropy =
            (u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64()), rng.next_u64());
        let node = host.config.node_by_id(host.node_id).cloned().expect("raft.ini lists the node");
        host.disk.start_work(now);
        let opened = state_machine.and_then(|state_machine| {
            open_on_disk(host.disk.clone(), &host.config, &node, state_machine, entropy, None)
        });
        let ready_at = host.disk.completion_time().max(now);
        self.log_event(Some(host_id), || "starts".to_owned());
        let (directory, report) = match opened {
            Ok(opened) => opened,
            Err(exit) => return self.on_exit_at(host_id, &exit, ready_at),
        };
        self.record_recovery(host_id, &report);
        if host_id >= self.node_count()
            && self.ledgers.member(host_id).is_some_and(|previous| previous != directory.member())
        {
            // This host ran a clone of another node. The clone quarantined its directory while the
            // original was down, and so has a new identity. Retire the host, because two hosts
            // never share a node id permanently.
            drop(directory);
            self.drop_process(host_id, CrashKind::ProcessKill, ready_at);
            return self.retire_host(host_id, "no longer a clone".to_owned());
        }
        self.on_directory_opened(host_id, directory.member());
        let feature_levels = self.supported_feature_levels(host_id);
        let host = &mut self.hosts[host_id];
        let io = SimIo {
            network: self.network.clone(),
            host_id,
            clock: host.clock.clone(),
            rng,
            feature_levels,
            treats_data_as_large: self.scenario.treats_data_as_large(host_id),
            fixed_write_window: self.scenario.flows.as_ref().and_then(|plan| plan.fixed_window),
            gathers_writes: self.scenario.gathers_writes(),
            workers: None,
            log_work: None,
            file_work: None,
            lineage_work: None,
            executor_job: None,
            snapshot_job: None,
        };
        let auto_join_mode = self.scenario.auto_join_mode();
        let bootstrap_mode =
            if auto_join_mode.is_some() { &BootstrapMode::AllNodes } else { &host.bootstrap_mode };
        let mut ini = IniSettings { config: host.config.clone(), ..IniSettings::default() };
        ini.auto_join = auto_join_mode.is_some() || self.scenario.accident().is_some();
        if auto_join_mode == Some(AutoJoinMode::WithoutCertificates) {
            ini.tls.mode = TlsMode::Allow;
        }
        ini.stretches_intervals = true;
        ini.priority = self.scenario.node_priority(host.node_index());
        let settings = NodeSettings::new(ini);
        let server = Server::new(io, settings, None, host.node_id, &directory, bootstrap_mode);
        host.server = Some(Box::new(server));
        host.process.data_directory = Some(directory);
        host.disk_busy_until = ready_at;
        self.queue
            .push(ready_at, SimEvent::ProcessStarted { host_id, generation: host.generation });
    }

    fn record_recovery(&mut self, host_id: usize, report: &RecoveryReport) {
        let uncut_tail = report.torn_tail.clone().filter(|_| report.is_log_full);
        let old_tail = std::mem::replace(&mut self.hosts[host_id].uncut_tail, uncut_tail);
        if report.torn_tail.is_some() {
            recorder::mark("world", "torn end cut at start");
            let is_new = report.torn_tail != old_tail;
            if is_new && report.clean_shutdown && !self.hosts[host_id].is_tainted {
                let problem = "it reports a torn write after a clean shutdown".to_owned();
                self.report_if_failed(host_id, Err(problem));
            }
        }
        if report.notes.iter().any(|note| note.starts_with("the log was reset")) {
            recorder::mark("world", "log begun anew at start");
        }
        if report.notes.iter().any(|note| note.starts_with("the state machine resumes")) {
            recorder::mark("world", "a machine resumed");
        }
        if let Some(note) =
            report.notes.iter().find(|note| note.ends_with(INCONSISTENT_MACHINE_REASON))
        {
            self.report_if_failed(host_id, Err(note.clone()));
        }
        self.log_event(Some(host_id), || {
            let torn = report.torn_tail.as_ref().map_or(0, |torn| torn.bytes);
            format!(
                "has {} entries on disk, {torn} bytes torn: {:?}",
                report.entry_count, report.notes
            )
        });
    }

    pub(crate) fn on_process_started(&mut self, host_id: usize, generation: u64) {
        let host = &mut self.hosts[host_id];
        if host.generation != generation || host.state != HostState::Starting {
            return;
        }
        self.steps += 1;
        host.state = HostState::Running;
        self.network.borrow_mut().hosts[host_id].is_listening = true;
        let directory: DataDirectory =
            host.process.data_directory.take().expect("start_process has opened the directory");
        let Some(server) = host.server.as_mut() else { return };
        let result = server.start(directory);
        // Take the events now, because the next iteration may belong to another node.
        let events = recorder::take_events();
        let check_result = self.check_new_member(host_id);
        self.track_rollback_doubt(host_id, &events);
        // A node that starts with at most the bootstrap entry may have quarantined its log.
        if self.hosts[host_id].raft().is_none_or(|raft| raft.last_log_id().index == Index(1)) {
            self.check_quarantine(host_id);
        }
        self.report_if_failed(host_id, check_result);
        self.trace.collect_log_lines(self.now, host_id);
        if let Err(exit) = result {
            return self.on_exit(host_id, &exit);
        }
        self.hosts[host_id].busy_until = self.now;
        self.schedule_iteration(host_id, self.now);
        // A leader may still rely on the lease grant of this node's previous process.
        self.check_leases();
        self.notify_operators_of_start(host_id);
        self.examine(host_id);
        self.maybe_disrupt_join(host_id);
    }

    /// Records a network event for a process, and schedules an iteration.
    pub(crate) fn wake_host(&mut self, host_id: usize, event: ReadinessEvent) {
        let host = &mut self.hosts[host_id];
        if host.state != HostState::Running {
            return;
        }
        match event.token {
            Some(token) => {
                let ReadinessEvent { readable, read_closed, writable, .. } = event;
                let readiness = Readiness { readable, closed: read_closed, writable };
                host.process.ready_connections.push((token, readiness));
            }
            None => host.process.has_pending_accept = true,
        }
        self.schedule_iteration(host_id, self.now);
    }

    /// Schedules an iteration at time `at`, or as soon afterwards as the process is free.
    pub(crate) fn schedule_iteration(&mut self, host_id: usize, at: u64) {
        let host = &mut self.hosts[host_id];
        let at = at.max(host.busy_until).max(host.paused_until).max(self.now);
        if host.process.next_iteration_at.is_some_and(|scheduled| scheduled <= at) {
            return;
        }
        host.iteration += 1;
        host.process.next_iteration_at = Some(at);
        self.queue.push(at, SimEvent::Iteration { host_id, iteration: host.iteration });
    }

    /// Runs one iteration of a process's event loop, unless `schedule_iteration` has since
    /// superseded this `iteration`.
    pub(crate) fn run_iteration(&mut self, host_id: usize, iteration: u64) {
        let now = self.now;
        let host = &mut self.hosts[host_id];
        if host.iteration != iteration || host.state != HostState::Running {
            return;
        }
        host.process.next_iteration_at = None;
        if host.paused_until > now {
            return self.schedule_iteration(host_id, now);
        }
        if host.process.ready_connections.is_empty() && host.process.reports.is_empty() {
            self.steps += 1;
        }
        let was_paused = mem::take(&mut host.process.is_mid_iteration);
        if !was_paused && self.begin_iteration(host_id).is_break() {
            return;
        }
        let first_event = self.network.borrow().scheduled_events.len();
        let host = &mut self.hosts[host_id];
        let Some(server) = host.server.as_mut() else { return };
        host.disk.start_work(now);
        for (token, readiness) in host.process.ready_connections.drain(..) {
            server.on_readiness(raft_server::ConnectionId(token), readiness);
        }
        if mem::take(&mut host.process.has_pending_accept) {
            server.on_listener_ready();
        }
        let mut result = Ok(());
        for report in host.process.reports.drain(..) {
            result = result.and_then(|()| server.handle_report(report));
        }
        let result = result.and_then(|()| server.finish_iteration());
        if let Err(exit) = &result {
            server.send_goodbyes(exit);
        }
        let mut busy_until = now + self.rng.between(ITERATION_NANOS.0, ITERATION_NANOS.1);
        if host.disk.has_performed_io() {
            // The event loop itself blocked on the disk, as it does when it bootstraps a cluster.
            let until = host.disk.completion_time().max(now);
            self.network.borrow_mut().delay_events(first_event, until - now);
            busy_until = busy_until.max(until);
        }
        host.busy_until = busy_until;
        if let Some(driver) =
            host.driver().filter(|driver| driver.raft().leadership_term().is_some())
        {
            let (last, applied) = (driver.raft().last_log_id(), driver.state().applied().index);
            host.process.retries.record_iteration(last, applied);
        }
        self.start_background_work(host_id);
        self.check_after_iteration(host_id);
        if let Err(exit) = result {
            return self.on_exit(host_id, &exit);
        }
        if was_paused {
            self.check_lease_after_pause(host_id);
        }
        if self.hosts[host_id].process.stop == StopProgress::SignalPending {
            self.schedule_iteration(host_id, now);
        }
        let host = &mut self.hosts[host_id];
        let Some(server) = host.server.as_mut() else { return };
        host.process.poll_timeout = server.poll_timeout();
        if let Some(timeout) = host.process.poll_timeout {
            let at = host.clock.get().deadline_after(now, timeout);
            self.schedule_iteration(host_id, at);
        }
    }

    /// Reads the clock and handles a signal. Breaks if the process then exits or is paused.
    fn begin_iteration(&mut self, host_id: usize) -> ControlFlow<()> {
        let (now, host) = (self.now, &mut self.hosts[host_id]);
        let Some(server) = host.server.as_mut() else { return ControlFlow::Break(()) };
        server.start_iteration(host.process.poll_timeout);
        if host.process.stop == StopProgress::SignalPending {
            host.process.stop = StopProgress::StartedAt(now);
            if let Err(exit) = server.start_shutdown() {
                self.on_exit(host_id, &exit);
                return ControlFlow::Break(());
            }
        }
        let Some(pause) = self.choose_mid_iteration_pause() else {
            return ControlFlow::Continue(());
        };
        let host = &mut self.hosts[host_id];
        host.process.is_mid_iteration = true;
        host.paused_until = host.paused_until.max(now + pause);
        self.schedule_iteration(host_id, now);
        ControlFlow::Break(())
    }

    /// When a process first becomes a member, checks its recovered state and starts tracking it.
    fn check_new_member(&mut self, host_id: usize) -> Result<(), CheckError> {
        let host = &mut self.hosts[host_id];
        if host.driver().is_none() || mem::replace(&mut host.process.is_member, true) {
            return Ok(());
        }
        let result = self.check_recovered_state(host_id).and(self.check_restored_commit(host_id));
        if let Some(raft) = self.hosts[host_id].raft() {
            self.ledgers[host_id].on_process_start(raft);
            self.observed[host_id].reset(raft);
            self.hosts[host_id].process.last_index_at_start = raft.last_log_id().index;
        }
        result
    }

    /// Reports a violation for this node if the check failed.
    pub(super) fn report_if_failed(
        &mut self,
        host_id: usize,
        check_result: Result<(), CheckError>,
    ) {
        if let Err(message) = check_result {
            self.report_violation(format!("node {}: {message}", host_id + 1));
        }
    }

    /// Runs the checks, and triggers the faults, that follow each iteration.
    fn check_after_iteration(&mut self, host_id: usize) {
        self.trace.collect_log_lines(self.now, host_id);
        let events = recorder::take_events();
        if self.scenario.has_copies() {
            self.check_fork_invariants(host_id, &events);
        }
        if self.is_forked || self.hosts[host_id].is_intruder {
            return;
        }
        if events.contains(&ObservedEvent::SnapshotReceiving) {
            self.on_snapshot_receiving(host_id);
        }
        if events.contains(&ObservedEvent::Bootstrapped) {
            self.on_bootstrap(host_id);
        }
        if events.contains(&ObservedEvent::ConfigurationChanged)
            && self.observed[host_id].leader_term.is_some()
        {
            self.schedule_follow_up_faults(host_id);
        }
        if events.contains(&ObservedEvent::PriorityTransfer) {
            self.check_priority_transfer(host_id);
        }
        if events.contains(&ObservedEvent::LeadershipTransfer) {
            self.on_leadership_transfer(host_id);
        }
        let mut result =
            self.check_new_member(host_id).and_then(|()| self.check_custom_invariant(host_id));
        if let Some(driver) = self.hosts[host_id].driver() {
            let observed = &mut self.observed[host_id];
            let node_result = self.checker.check_node(host_id, driver, observed, &self.ledgers);
            result = result.and(node_result);
            self.trace.mix(observed.last_id.index.0 << 20 ^ observed.commit.0);
            self.trace.mix(observed.term.0 << 20 ^ observed.applied.index.0);
        }
        let result = result.and_then(|()| self.check_sent_messages(host_id, &events));
        let result = result.and_then(|()| self.check_admissions(host_id, &events));
        let result = result.and_then(|()| self.check_stale_reads(host_id));
        let result = result.and_then(|()| self.check_queue_limits(host_id));
        let result = result.and_then(|()| self.check_voters(host_id));
        let result = result.and_then(|()| self.check_auto_join(host_id, &events));
        self.report_if_failed(host_id, result);
        self.maybe_crash_latecomer();
        self.schedule_removed_member_wipes();
        self.upgrade_if_too_old(host_id);
    }

    /// Chooses the drift and wall time offset of a host's clock.
    pub(crate) fn randomize_clock(&mut self, host_id: usize) {
        if !self.is_fault_active(Fault::Clocks) {
            return;
        }
        let host = &self.hosts[host_id];
        let mut clock = host.clock.get();
        let drift = self.rng.log_uniform(1, self.scenario.max_drift_ppm()) as i64;
        clock.drift_ppm = if self.rng.permille(500) { drift } else { -drift };
        let offset = self.rng.log_uniform(1_000_000, 3_600_000_000_000) as i64;
        clock.wall_offset_nanos = if self.rng.permille(500) { offset } else { -offset };
        host.clock.set(clock);
    }

    /// Returns the id of the host that is leader in the highest term.
    pub(crate) fn leader_host(&self) -> Option<usize> {
        let leader_term =
            |(host_id, host): (usize, &SimHost)| Some((host.raft()?.leadership_term()?, host_id));
        self.hosts.iter().enumerate().filter_map(leader_term).max().map(|(_, host_id)| host_id)
    }

    /// Returns the Raft core of the leader with the highest term.
    pub(crate) fn leader_raft(&self) -> Option<&Raft> {
        self.hosts[self.leader_host()?].raft()
    }
}
