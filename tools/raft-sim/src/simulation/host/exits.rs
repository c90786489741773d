//! Handles simulated node processes that exit or are killed.
//!
//! Times are in nanoseconds. The phase is `Faulty` while faults are being injected. A *clone* is a
//! second process on a copy of a node's directory, and an *intruder* is a node installed under
//! another node's id. `recorder::mark` counts that a rare state was reached, for coverage.

use std::mem;

use raft_server::ExitReason;

use super::process::CrashKind;
use super::{HostState, StopProgress};
use crate::simulation::event_queue::SimEvent;
use crate::simulation::network::SocketOwner;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Simulation, SimulationPhase};

impl Simulation {
    /// Handles a process that exited by itself.
    pub(crate) fn on_exit(&mut self, host_id: usize, exit: &ExitReason) {
        self.on_exit_at(host_id, exit, self.hosts[host_id].busy_until.max(self.now));
    }

    /// Handles a process that exited by itself, and whose disk finished its work at time `at`.
    pub(super) fn on_exit_at(&mut self, host_id: usize, exit: &ExitReason, at: u64) {
        self.log_event(Some(host_id), || format!("exits with code {}: {exit}", exit.code()));
        let is_read_only = self.hosts[host_id].disk.is_read_only();
        // Once the faults have ended, an operator power-cycles a host whose disk is read-only.
        let needs_power_cycle = is_read_only && self.phase != SimulationPhase::Faulty;
        if matches!(exit, ExitReason::Clean) {
            self.record_clean_stop(host_id);
        }
        let is_expected = self.is_expected_exit(host_id, exit);
        self.drop_process(
            host_id,
            if needs_power_cycle { CrashKind::PowerLoss } else { CrashKind::ProcessKill },
            at,
        );
        if !is_expected {
            let message = format!("node {} exited with code {}: {exit}", host_id + 1, exit.code());
            return self.report_violation_even_if_forked(message);
        }
        if matches!(exit, ExitReason::Rejected(_)) && self.try_schedule_rejoin(host_id) {
            return;
        }
        // A node that was displaced by its clone is restarted until the clone is gone. Its
        // rejection says that another process "still answers" under its id.
        let is_displaced =
            host_id < self.node_count() && exit.to_string().contains("still answers");
        let should_restart = is_displaced
            || self.hosts[host_id].is_intruder
            || self.scenario.has_fault(Fault::Copies);
        if matches!(exit, ExitReason::Rejected(_) | ExitReason::Corrupt(_)) && !should_restart {
            if self.try_replace_node(host_id) {
                return;
            }
            return self.retire_host(host_id, exit.to_string());
        }
        if matches!(exit, ExitReason::Clean) {
            self.maybe_lose_log_tail(host_id);
        }
        let delay_nanos = self.rng.log_uniform(1_000_000, 2_000_000_000);
        self.queue.push(at + delay_nanos, SimEvent::StartProcess { host_id });
        self.maybe_interrupt_quarantine(host_id, at + delay_nanos);
    }

    /// Whether the faults of this simulation explain the exit.
    fn is_expected_exit(&self, host_id: usize, exit: &ExitReason) -> bool {
        let is_tainted = self.hosts[host_id].is_tainted;
        let may_be_damaged = is_tainted && self.scenario.accident().is_none();
        match exit {
            ExitReason::Clean => {
                recorder::mark("world", "stopped in good order");
                true
            }
            ExitReason::Rejected(_) => {
                if self.hosts[host_id].is_clone {
                    recorder::mark("world", "copy told and refused");
                }
                is_tainted || self.is_forked || self.is_known_non_member(host_id)
            }
            ExitReason::Restart(_) => {
                is_tainted || self.is_forked || self.is_known_non_member(host_id)
            }
            ExitReason::Corrupt(_) => {
                let marker = if self.hosts[host_id].has_lost_file {
                    "start refused for a lost file"
                } else {
                    "start refused a rotten disk"
                };
                recorder::mark("world", marker);
                may_be_damaged
            }
            ExitReason::Disk(message) => {
                recorder::mark("world", "ended by a disk error");
                if !self.ledgers[host_id].has_entries() {
                    recorder::mark_regression("has a disk error before it is a member");
                }
                self.scenario.has_fault(Fault::DiskErrors)
                    || self.scenario.has_fault(Fault::FullDisks) && message.contains("no space for")
                    || may_be_damaged
            }
            ExitReason::DiskStalled(_) => self.scenario.has_fault(Fault::SlowDisks),
            ExitReason::ShutdownTimedOut => {
                let host = &self.hosts[host_id];
                // An interruption stalls the leader's disk too.
                self.scenario.has_fault(Fault::SlowDisks)
                    || self.scenario.has_fault(Fault::Interruptions)
                    || matches!(host.process.stop, StopProgress::StartedAt(at) if at < host.paused_until)
            }
            _ => false,
        }
    }

    pub(crate) fn kill(&mut self, host_id: usize, crash_kind: CrashKind) {
        recorder::mark("world", "crashed");
        let host = &self.hosts[host_id];
        if host.state == HostState::Starting {
            recorder::mark("world", "crashed while starting");
        }
        if host.process.log_report.is_some() {
            recorder::mark("world", "crashed with a write on its way");
        }
        if self.observed[host_id].leader_term.is_some() {
            recorder::mark("world", "crashed as leader");
        }
        self.drop_process(host_id, crash_kind, self.now);
    }

    /// Kills the process if it still has this generation, and schedules its restart.
    pub(crate) fn on_scheduled_kill(
        &mut self,
        host_id: usize,
        generation: u64,
        crash_kind: CrashKind,
    ) {
        if self.phase == SimulationPhase::Faulty && self.hosts[host_id].generation == generation {
            self.crash_and_restart(host_id, crash_kind);
        }
    }

    /// Cleans up after a dead process. Its disk completes the operations that were due by time
    /// `at`.
    pub(super) fn drop_process(&mut self, host_id: usize, crash_kind: CrashKind, at: u64) {
        self.update_read_floor(host_id, crash_kind);
        let now = self.now;
        let host = &mut self.hosts[host_id];
        if crash_kind == CrashKind::PowerLoss {
            self.network.borrow_mut().hosts[host_id].is_powered_on = false;
        }
        let process = (mem::take(&mut host.process), host.server.take());
        match &self.custom_machine {
            Some(hooks) => hooks.files.crash(host_id, crash_kind, || drop(process)),
            None => drop(process),
        }
        host.state = HostState::Stopped;
        host.generation += 1;
        match crash_kind {
            CrashKind::ProcessKill => host.disk.crash_process(at),
            CrashKind::PowerLoss => {
                host.disk.lose_power(at);
                let mut rng = Random::stream(at, "old entries");
                if host.disk.imitate_lost_entries(at, &mut rng).is_some() {
                    recorder::mark("world", "old entries imitate a torn write");
                }
            }
        }
        host.disk_busy_until = at;
        self.observed[host_id].leader_term = None;
        self.ledgers[host_id].on_process_exit();
        let mut network = self.network.borrow_mut();
        network.on_process_exit(host_id);
        let owner = SocketOwner::Host(host_id);
        self.queue
            .retain_network_events(|event| !network.cancel_if_sent_after_crash(event, owner, now));
    }
}
