//! Damage to durable data: flipped bits, misdirected writes, missing files and lost directories. It
//! hits the machines of the atlas's minority or, if members change, any one member at a time.

use std::path::PathBuf;

use super::host::State;
use super::process::Death;
use super::{Fault, World, journal};

/// For how long a write usually stays the last one, in nanoseconds.
const LAST_WRITE: u64 = 5_000_000;

impl World {
    /// Chooses a machine whose disk may be damaged. Before a cluster exists, all nodes are needed.
    pub(super) fn victim(&mut self) -> Option<usize> {
        if !self.has_formed() {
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
            false => self.faults.victims.contains(&machine),
        }
    }

    /// Notes what has happened to a file, if anything has.
    pub(super) fn damaged(&mut self, machine: usize, what: &str, path: Option<PathBuf>) {
        let Some(path) = path else { return };
        self.hosts[machine].may_end = true;
        self.note(Some(machine), || format!("{what} {}", path.display()));
    }

    pub(super) fn rot(&mut self) {
        let Some(machine) = self.victim() else { return };
        let path = self.hosts[machine].disk.rot_any(self.now, &mut self.faults.random);
        self.damaged(machine, "has a bit flipped in", path);
    }

    /// The next write to a file goes to the place of another page.
    pub(super) fn misdirect(&mut self) {
        let Some(machine) = self.victim() else { return };
        let path = self.hosts[machine].disk.misdirect(&mut self.faults.random);
        self.damaged(machine, "will write astray in", path);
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
        if astray > 0 && self.faults.random.permille(500) {
            let at = self.now + self.faults.random.below(LAST_WRITE);
            self.plan_kill(machine, at, Death::Killed);
        }
    }

    /// A file is missing when the node starts next.
    pub(super) fn lose_file(&mut self) {
        let Some(machine) = self.victim() else { return };
        self.crash(machine, Death::Killed);
        let random = &mut self.faults.random;
        let Some(path) = self.hosts[machine].disk.lose_file(random) else { return };
        self.hosts[machine].lacks_file = true;
        journal::mark("world", "file lost");
        self.damaged(machine, "has lost", Some(path));
    }

    /// A process has shut down properly. Its disk may then lose the end of the log: only the floor
    /// in the hard state proves that there was more.
    pub(super) fn lose_end(&mut self, machine: usize) {
        let may_lose = self.may_strike(Fault::LostFiles);
        if !may_lose || !self.may_lose(machine) || !self.has_formed() {
            return;
        }
        let random = &mut self.faults.random;
        if !random.permille(300) {
            return;
        }
        let Some(path) = self.hosts[machine].disk.lose_end(self.now, random) else { return };
        journal::mark("world", "end of a log lost");
        self.damaged(machine, "has lost the end of", Some(path));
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
