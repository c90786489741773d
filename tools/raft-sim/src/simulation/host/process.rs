//! Starts the simulated node processes, and runs their event loop iterations and background work.
//!
//! Disk work runs as soon as it is submitted, but its result is reported only at the simulated time
//! of its completion. A `generation` identifies one process on a host, so that the results for a
//! dead process are ignored.
//!
//! Times are in nanoseconds. For the checks, `self.ledgers` independently records what is durable
//! on each disk, and `self.observed` holds each process's last observed state. `recorder::mark`
//! records that the run reached a situation, and `trace.mix` adds a value to the run's hash.

use std::mem;
use std::time::Duration;

use raft_consensus::Raft;
use raft_model::Index;
use raft_ops::config::{IniSettings, TlsMode};
use raft_server::{
    BootstrapMode, DataDirectory, INCONSISTENT_MACHINE_REASON, NodeSettings, Readiness, Server,
    WorkerReport, open_on_disk,
};
use raft_storage::{
    ErrorClass, FileReport, FileWork, LineageWork, LogOutcome, LogWork, RecoveryReport,
    SegmentRotation,
};

use super::clock::SimClock;
use super::sim_io::SimIo;
use super::{HostState, SimHost, StopProgress};
use crate::simulation::event_queue::SimEvent;
use crate::simulation::faults::auto_joins::AutoJoinMode;
use crate::simulation::invariants::CheckError;
use crate::simulation::invariants::durability_ledger::LogWorkOutcome;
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
        let Some(server) = host.server.as_mut() else { return };
        if host.process.ready_connections.is_empty() && host.process.reports.is_empty() {
            self.steps += 1;
        }
        let was_paused = mem::take(&mut host.process.is_mid_iteration);
        if !was_paused {
            server.start_iteration(host.process.poll_timeout);
            if host.process.stop == StopProgress::SignalPending {
                host.process.stop = StopProgress::StartedAt(now);
                if let Err(exit) = server.start_shutdown() {
                    return self.on_exit(host_id, &exit);
                }
            }
            if let Some(pause) = self.choose_mid_iteration_pause() {
                let host = &mut self.hosts[host_id];
                host.process.is_mid_iteration = true;
                host.paused_until = host.paused_until.max(now + pause);
                return self.schedule_iteration(host_id, now);
            }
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

    /// Starts the work that the process submitted to its background threads, and schedules the
    /// completions.
    fn start_background_work(&mut self, host_id: usize) {
        let Some(server) = self.hosts[host_id].server.as_mut() else { return };
        let io = server.io();
        if io.workers.is_none() {
            return;
        }
        let (log_work, file_work) = (io.log_work.take(), io.file_work.take());
        let (lineage_work, snapshot_job) = (io.lineage_work.take(), io.snapshot_job.take());
        if let Some(job) = io.executor_job.take() {
            self.start_job(host_id, job);
        }
        if let Some(job) = snapshot_job {
            self.start_snapshot_job(host_id, job);
        }
        if let Some(work) = log_work {
            self.start_log_work(host_id, work);
        }
        if let Some(work) = file_work {
            self.start_file_work(host_id, work);
        }
        if let Some(work) = lineage_work {
            self.start_lineage_work(host_id, &work);
        }
    }

    fn start_log_work(&mut self, host_id: usize, work: LogWork) {
        self.report_if_failed(host_id, self.check_feature_levels(host_id, &work));
        if let LogWork::Write { batches, .. } = &work {
            let result = self.hosts[host_id].process.retries.check_written(batches);
            self.report_if_failed(host_id, result);
        }
        self.maybe_stall_idle_follower(host_id, &work);
        let is_reset = matches!(work, LogWork::Reset { .. });
        let is_overwrite = self.overwrites_entries(host_id, &work);
        let (started_at, host) = (self.now, &mut self.hosts[host_id]);
        let workers = host.server.as_mut().and_then(|server| server.io().workers.as_mut());
        let Some(workers) = workers else { return };
        self.ledgers[host_id].start_work(&work);
        let mut bytes = 0;
        if let LogWork::Write { batches, .. } = &work {
            bytes = batches.iter().map(|batch| batch.bytes_len()).sum();
            self.auth_history.record_batches(batches);
            batches.iter().for_each(|batch| self.history.expiry.record_write(batch, started_at));
            let will_replay_log = self.custom_machine.is_some()
                || self.scenario.worker_count() > 0
                || self.scenario.has_gates()
                || self.scenario.has_fault(Fault::Guards)
                || self.scenario.overload.is_some();
            self.written_batches.extend(batches.iter().filter(|_| will_replay_log).cloned());
        }
        host.disk.start_work(started_at);
        host.disk.wait_until(host.process.hard_state_locked_until);
        let result = (workers.log)(work);
        let finished_at = host.disk.completion_time().max(started_at);
        let elapsed = Duration::from_nanos(finished_at - started_at);
        host.process.log_report = Some(WorkerReport::Log(result, elapsed));
        host.process.log_busy_since.get_or_insert(started_at);
        host.disk_busy_until = host.disk_busy_until.max(finished_at);
        self.queue
            .push(finished_at, SimEvent::LogWorkDone { host_id, generation: host.generation });
        self.maybe_tear_write(host_id, bytes, finished_at);
        if is_reset {
            self.on_log_reset(host_id);
        } else if is_overwrite {
            self.on_entries_overwritten(host_id, finished_at);
        }
    }

    fn start_file_work(&mut self, host_id: usize, work: FileWork) {
        let delay =
            self.choose_file_delay(host_id, &work) + self.choose_replay_delay(host_id, &work);
        self.mark_large_chunk(&work);
        if matches!(work, FileWork::Compact { .. }) {
            self.record_log_size(host_id);
        }
        let host = &mut self.hosts[host_id];
        let workers = host.server.as_mut().and_then(|server| server.io().workers.as_mut());
        let Some(workers) = workers else { return };
        host.disk.start_work(self.now);
        let result = (workers.files)(work);
        let finished_at = host.disk.completion_time().max(self.now);
        let reported_at = finished_at + delay;
        if matches!(&result, Ok(FileReport::Checked(check)) if check.rewritten.contains(&"hardstate"))
        {
            host.process.hard_state_locked_until = finished_at;
        }
        if matches!(result, Ok(FileReport::Compacted { segments: 1.., .. }))
            && let Some(path) = host.disk.find_removed_segment_on_device(finished_at)
        {
            let problem = format!("durability: a power loss could bring back {}", path.display());
            self.report_if_failed(host_id, Err(problem));
        }
        self.maybe_persist_machine_files(host_id);
        self.maybe_interrupt_log_reset(host_id, &result, (finished_at, reported_at));
        let host = &mut self.hosts[host_id];
        host.process.file_report = Some(WorkerReport::File(result));
        host.disk_busy_until = host.disk_busy_until.max(reported_at);
        self.queue
            .push(reported_at, SimEvent::FileWorkDone { host_id, generation: host.generation });
    }

    fn start_lineage_work(&mut self, host_id: usize, work: &LineageWork) {
        let host = &mut self.hosts[host_id];
        let workers = host.server.as_mut().and_then(|server| server.io().workers.as_mut());
        let Some(workers) = workers else { return };
        host.disk.start_work(self.now);
        host.process.lineage_report = Some(WorkerReport::Lineage((workers.lineage)(work)));
        let finished_at = host.disk.completion_time().max(self.now);
        host.disk_busy_until = host.disk_busy_until.max(finished_at);
        self.queue
            .push(finished_at, SimEvent::LineageWorkDone { host_id, generation: host.generation });
    }

    pub(crate) fn on_lineage_work_done(&mut self, host_id: usize, generation: u64) {
        let host = &mut self.hosts[host_id];
        if host.generation != generation {
            return;
        }
        self.steps += 1;
        self.trace.mix(self.now);
        host.process.reports.extend(host.process.lineage_report.take());
        self.schedule_iteration(host_id, self.now);
    }

    pub(crate) fn on_log_work_done(&mut self, host_id: usize, generation: u64) {
        let host = &mut self.hosts[host_id];
        if host.generation != generation {
            return;
        }
        self.steps += 1;
        self.trace.mix(self.now);
        let Some(report) = host.process.log_report.take() else { return };
        let outcome = match &report {
            WorkerReport::Log(Ok(_), _) => LogWorkOutcome::Durable,
            WorkerReport::Log(Err(error), _) if error.class() == ErrorClass::NoSpace => {
                LogWorkOutcome::NoSpace
            }
            _ => LogWorkOutcome::Unknown,
        };
        if !matches!(outcome, LogWorkOutcome::NoSpace) {
            host.process.log_busy_since = None;
        }
        self.ledgers[host_id].finish_work(outcome);
        self.record_misdirected_writes(host_id);
        if let WorkerReport::Log(Ok(report), _) = &report
            && let LogOutcome::Written { rotation, .. } = report.outcome
        {
            let must_be_synced = |name: &str| name.ends_with(".seg") || name == "hardstate";
            let unsynced = self.hosts[host_id].disk.find_unsynced_file(must_be_synced);
            if let Some(path) = unsynced {
                let path = path.display();
                self.report_violation_even_if_forked(format!(
                    "node {}: durability: the write is reported as complete, but {path} isn't \
                     synced",
                    host_id + 1
                ));
            }
            match rotation {
                SegmentRotation::None => {}
                SegmentRotation::WithSpare => recorder::mark("world", "segment begun"),
                SegmentRotation::WithoutSpare => {
                    recorder::mark("world", "segment begun without a spare")
                }
            }
            if rotation != SegmentRotation::None {
                self.record_segment_reuse(host_id);
            }
        }
        self.hosts[host_id].process.reports.push(report);
        self.schedule_iteration(host_id, self.now);
    }

    fn record_segment_reuse(&mut self, host_id: usize) {
        let host = &mut self.hosts[host_id];
        host.process.has_reused_segment = host.disk.read_reused_segment(self.now).is_some();
        if host.process.has_reused_segment {
            recorder::mark("world", "segment reused");
        }
    }

    pub(crate) fn on_file_work_done(&mut self, host_id: usize, generation: u64) {
        let host = &mut self.hosts[host_id];
        if host.generation != generation {
            return;
        }
        self.steps += 1;
        self.trace.mix(self.now);
        let Some(report) = host.process.file_report.take() else { return };
        match &report {
            WorkerReport::File(Ok(FileReport::Entries { .. })) => {
                recorder::mark("world", "a follower is sent entries from disk");
            }
            WorkerReport::File(Ok(FileReport::ReceivedLoaded { snapshot, .. }))
                if snapshot.last.index <= self.observed[host_id].applied.index =>
            {
                recorder::mark("world", "a snapshot was overtaken");
            }
            _ => {}
        }
        host.process.reports.push(report);
        self.schedule_iteration(host_id, self.now);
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
    fn report_if_failed(&mut self, host_id: usize, check_result: Result<(), CheckError>) {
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
