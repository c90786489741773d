//! Damage to durable data: flipped bits, misdirected writes, missing files and lost directories. It
//! hits the machines of the atlas's minority or, if members change, any one member at a time.

use std::path::PathBuf;

use super::host::HostState;
use super::process::CrashKind;
use super::{Fault, Simulation, recorder};

/// For how long a write usually stays the last one, in nanoseconds.
const LAST_WRITE_WINDOW_NANOS: u64 = 5_000_000;

impl Simulation {
    /// Chooses a machine whose disk may be damaged. Before a cluster exists, all nodes are needed.
    pub(super) fn choose_corruption_victim(&mut self) -> Option<usize> {
        if !self.is_bootstrapped() {
            return None;
        }
        let victim = if self.scenario.may_lose_members() {
            self.choose_expendable_host()?
        } else {
            self.faults.choose_victim()?
        };
        (!self.hosts[victim].is_retired()).then_some(victim)
    }

    /// Whether this machine's disk may lose durable data.
    pub(super) fn may_lose_data(&self, host_id: usize) -> bool {
        if self.scenario.may_lose_members() {
            self.is_expendable(host_id)
        } else {
            self.faults.victims.contains(&host_id)
        }
    }

    /// Notes what has happened to a file, if anything has.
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

    /// The next write to a file goes to the place of another page.
    pub(super) fn inject_misdirected_write(&mut self) {
        let Some(host_id) = self.choose_corruption_victim() else { return };
        let path = self.hosts[host_id].disk.misdirect_random_write(&mut self.faults.rng);
        self.record_corruption(host_id, "will write astray in", path);
    }

    /// If the last write was misdirected, the process is killed soon in half of the cases. Then
    /// nothing after that write proves that it was durable.
    pub(super) fn record_misdirected_writes(&mut self, host_id: usize) {
        if !self.scenario.has_fault(Fault::Misdirects) {
            return;
        }
        let host = &mut self.hosts[host_id];
        let misdirected = host.disk.take_misdirected_segment_writes();
        host.misdirected_writes += misdirected;
        if misdirected > 0 && self.faults.rng.permille(500) {
            let at = self.now + self.faults.rng.below(LAST_WRITE_WINDOW_NANOS);
            self.schedule_kill(host_id, at, CrashKind::ProcessKill);
        }
    }

    /// A file is missing when the node starts next.
    pub(super) fn inject_file_loss(&mut self) {
        let Some(host_id) = self.choose_corruption_victim() else { return };
        self.crash_and_restart(host_id, CrashKind::ProcessKill);
        let rng = &mut self.faults.rng;
        let Some(path) = self.hosts[host_id].disk.delete_random_file(rng) else { return };
        self.hosts[host_id].has_lost_file = true;
        recorder::mark("world", "file lost");
        self.record_corruption(host_id, "has lost", Some(path));
    }

    /// A process has shut down properly. Its disk may then lose the end of the log: only the floor
    /// in the hard state proves that there was more.
    pub(super) fn maybe_lose_log_tail(&mut self, host_id: usize) {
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

    /// A machine loses everything on its disk.
    pub(super) fn inject_wipe(&mut self) {
        // In a world with several bootstraps, a node that seems to belong to the cluster may not
        // have stored anything yet.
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
