//! Faults that destroy durable data: bit flips, misdirected writes, lost files and wiped
//! directories. They are confined to a fixed minority of hosts or, with membership changes, to one
//! member at a time.

use std::path::PathBuf;

use crate::simulation::host::HostState;
use crate::simulation::host::process::CrashKind;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Simulation};

/// How long a write typically remains the most recent one.
const LAST_WRITE_WINDOW_NANOS: u64 = 5_000_000;

impl Simulation {
    /// Chooses a host whose disk may be corrupted. Returns `None` before the bootstrap, which needs
    /// all nodes.
    pub(super) fn choose_corruption_victim(&mut self) -> Option<usize> {
        if !self.is_bootstrapped() {
            return None;
        }
        let victim = if self.scenario.may_lose_members() {
            self.choose_expendable_host()?
        } else {
            self.faults.choose_data_loss_host()?
        };
        (!self.hosts[victim].is_retired()).then_some(victim)
    }

    pub(super) fn may_lose_data(&self, host_id: usize) -> bool {
        if self.scenario.may_lose_members() {
            self.is_expendable(host_id)
        } else {
            self.faults.data_loss_hosts.contains(&host_id)
        }
    }

    /// Records that the file at `path` was corrupted, and marks the host as *tainted*, which means
    /// that its peers may reject it. Does nothing if `path` is `None`.
    pub(super) fn record_corruption(
        &mut self,
        host_id: usize,
        description: &str,
        path: Option<PathBuf>,
    ) {
        let Some(path) = path else { return };
        self.hosts[host_id].is_tainted = true;
        self.log_event(Some(host_id), || format!("{description} {}", path.display()));
    }

    pub(super) fn inject_bit_rot(&mut self) {
        let Some(host_id) = self.choose_corruption_victim() else { return };
        let path = self.hosts[host_id].disk.flip_random_bit(self.now, &mut self.faults.rng);
        self.record_corruption(host_id, "has a bit flipped in", path);
    }

    /// Makes the next write to some file land on the wrong page.
    pub(super) fn inject_misdirected_write(&mut self) {
        let Some(host_id) = self.choose_corruption_victim() else { return };
        let path = self.hosts[host_id].disk.misdirect_random_write(&mut self.faults.rng);
        self.record_corruption(host_id, "will misdirect a write in", path);
    }

    /// Counts the host's new misdirected log writes. If there are any, kills the process soon in
    /// half of the cases, before a later write can prove that the misdirected one was reported as
    /// durable.
    pub(crate) fn record_misdirected_writes(&mut self, host_id: usize) {
        if !self.scenario.has_fault(Fault::Misdirects) {
            return;
        }
        let host = &mut self.hosts[host_id];
        let misdirected_count = host.disk.take_misdirected_segment_writes();
        host.misdirected_writes += misdirected_count;
        if misdirected_count > 0 && self.faults.rng.permille(500) {
            let at = self.now + self.faults.rng.below(LAST_WRITE_WINDOW_NANOS);
            self.schedule_kill(host_id, at, CrashKind::ProcessKill);
        }
    }

    /// Crashes a node and deletes one of its files.
    pub(super) fn inject_file_loss(&mut self) {
        let Some(host_id) = self.choose_corruption_victim() else { return };
        self.crash_and_restart(host_id, CrashKind::ProcessKill);
        let rng = &mut self.faults.rng;
        let Some(path) = self.hosts[host_id].disk.delete_random_file(rng) else { return };
        self.hosts[host_id].has_lost_file = true;
        recorder::mark("world", "file lost");
        self.record_corruption(host_id, "has lost", Some(path));
    }

    /// Called after a clean shutdown. May drop the tail of the log, in which case only the hard
    /// state's floor proves that the log was longer.
    pub(crate) fn maybe_lose_log_tail(&mut self, host_id: usize) {
        let is_active = self.is_fault_active(Fault::LostFiles);
        if !is_active || !self.may_lose_data(host_id) || !self.is_bootstrapped() {
            return;
        }
        let rng = &mut self.faults.rng;
        if !rng.permille(300) {
            return;
        }
        let Some(path) = self.hosts[host_id].disk.lose_log_tail(self.now, rng) else { return };
        recorder::mark("world", "end of a log lost");
        self.record_corruption(host_id, "has lost the end of", Some(path));
    }

    /// Erases the whole disk of a host.
    pub(super) fn inject_wipe(&mut self) {
        // With competing bootstraps, a node that seems to belong to the cluster may not have stored
        // anything yet.
        if self.scenario.has_fault(Fault::Changes) && !self.scenario.has_fault(Fault::Bootstraps) {
            return self.wipe_random_member();
        }
        let Some(host_id) = self.choose_corruption_victim() else { return };
        if self.hosts[host_id].state == HostState::Stopped {
            return;
        }
        self.crash_and_restart(host_id, CrashKind::ProcessKill);
        self.wipe_directory(host_id);
        self.hosts[host_id].is_tainted = true;
    }
}
