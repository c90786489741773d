//! Damage to durable data: flipped bits, misdirected writes, missing files and lost directories. It
//! hits the machines of the atlas's minority or, if members change, any one member at a time.

use raft_node::model::Index;

use super::host::State;
use super::process::Death;
use super::queue::Event;
use super::{Fault, Phase, World, journal};

/// For how long a write usually stays the last one, in nanoseconds.
const LAST_WRITE: u64 = 5_000_000;

impl World {
    /// Chooses a machine whose disk may be damaged. Before a cluster exists, all nodes are needed.
    pub(super) fn victim(&mut self) -> Option<usize> {
        if self.cluster.committed() <= Index(1) {
            return None;
        }
        let victim = match self.scenario.loses_members() {
            true => self.draw_frail()?,
            false => self.faults.draw_victim()?,
        };
        (!self.hosts[victim].is_gone()).then_some(victim)
    }

    /// Whether this machine's disk may lose durable data.
    pub(super) fn may_lose(&self, machine: usize) -> bool {
        match self.scenario.loses_members() {
            true => self.may_be_frail(machine),
            false => self.faults.is_victim(machine),
        }
    }

    pub(super) fn rot(&mut self) {
        let Some(machine) = self.victim() else { return };
        let random = self.faults.random();
        let Some(path) = self.hosts[machine].disk.rot(self.now, random) else { return };
        self.hosts[machine].may_end = true;
        self.note(Some(machine), || format!("has a bit flipped in {}", path.display()));
    }

    /// The next write to a file goes to the place of another page.
    pub(super) fn misdirect(&mut self) {
        let Some(machine) = self.victim() else { return };
        let random = self.faults.random();
        let Some(path) = self.hosts[machine].disk.misdirect(random) else { return };
        self.hosts[machine].may_end = true;
        self.note(Some(machine), || format!("will write astray in {}", path.display()));
    }

    /// If the last write was misdirected, the process is killed soon in half of the cases. Then
    /// nothing after that write proves that it was durable.
    pub(super) fn note_astray(&mut self, machine: usize) {
        if !self.scenario.has(Fault::Misdirects) {
            return;
        }
        let host = &mut self.hosts[machine];
        let astray = host.disk.take_astray();
        host.astray += astray;
        if astray > 0 && self.faults.random().permille(500) {
            let at = self.now + self.faults.random().below(LAST_WRITE);
            let epoch = self.hosts[machine].epoch;
            self.queue.push(at, Event::Kill { machine, epoch, death: Death::Killed });
        }
    }

    /// A file is missing when the node starts next.
    pub(super) fn lose_file(&mut self) {
        let Some(machine) = self.victim() else { return };
        self.crash(machine, Death::Killed);
        let random = self.faults.random();
        let Some(path) = self.hosts[machine].disk.lose_file(random) else { return };
        let host = &mut self.hosts[machine];
        (host.may_end, host.lacks_file) = (true, true);
        journal::mark("world", "file lost");
        self.note(Some(machine), || format!("has lost {}", path.display()));
    }

    /// A process has shut down properly. Its disk may then lose the end of the log: only the floor
    /// in the hard state proves that there was more.
    pub(super) fn lose_end(&mut self, machine: usize) {
        let may_lose = self.scenario.has(Fault::LostFiles) && self.phase == Phase::Faulty;
        if !may_lose || !self.may_lose(machine) || self.cluster.committed() <= Index(1) {
            return;
        }
        let random = self.faults.random();
        if !random.permille(300) {
            return;
        }
        let Some(path) = self.hosts[machine].disk.lose_end(self.now, random) else { return };
        self.hosts[machine].may_end = true;
        journal::mark("world", "end of a log lost");
        self.note(Some(machine), || format!("has lost the end of {}", path.display()));
    }

    /// A machine loses everything on its disk.
    pub(super) fn wipe(&mut self) {
        // In a world with several bootstraps, a node that seems to belong to the cluster may not
        // have stored anything yet.
        if self.scenario.has(Fault::Changes) && !self.scenario.has(Fault::Bootstraps) {
            return self.wipe_a_member();
        }
        let Some(machine) = self.victim() else { return };
        if self.hosts[machine].state == State::Off {
            return;
        }
        self.crash(machine, Death::Killed);
        self.empty(machine);
        self.hosts[machine].may_end = true;
    }
}
