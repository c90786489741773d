//! Crashes at moments that random ones seldom meet: soon after something rare has happened to a log,
//! so that the next start finds the files in a rare state.

use raft_storage::{FileReport, LogWork, StorageError};

use super::process::Death;
use super::{Fault, World};

/// How long a log takes at most to begin anew, in nanoseconds, if its disk is fast.
const RESET: u64 = 10_000_000;

/// How long it usually takes at most until what was sent over a cut link arrives, in nanoseconds.
const RECONNECTION: u64 = 1_000_000_000;

impl World {
    /// Nothing that the leader sends reaches the other nodes until they can have elected another one.
    /// Its disk stalls with the latest entries of its clients, until the new leader has reached it. So
    /// these are replaced as soon as they are written, and nothing lies between them and what replaces
    /// them.
    pub(super) fn silence_leader(&mut self) {
        let Some(leader) = self.leader() else { return };
        let election = self.faults.election;
        let until = self.now + self.faults.random.between(election * 3 / 2, election * 5 / 2);
        self.hosts[leader].disk.stall_until(until + RECONNECTION);
        for other in (0..self.hosts.len()).filter(|other| *other != leader) {
            self.cut(leader, other, until);
        }
    }

    /// Whether this work replaces entries that are on the disk of a node.
    pub(super) fn replaces(&self, machine: usize, work: &LogWork) -> bool {
        let last = self.ledgers[machine].last().index;
        matches!(work, LogWork::Write { keep, .. } if keep.index < last)
    }

    /// A node has replaced the end of its log at this time. The next start must not find the replaced
    /// entries.
    pub(super) fn has_replaced(&mut self, machine: usize, at: u64) {
        self.interrupt(machine, at, self.faults.election);
    }

    /// The file thread has finished some work on the disk at `from`, which is reported at `until`.
    /// If that was a received snapshot, the log begins anew after it next. Until then, a start finds
    /// the snapshot and a log that doesn't reach it.
    pub(super) fn has_received(
        &mut self,
        machine: usize,
        result: &Result<FileReport, StorageError>,
        (from, until): (u64, u64),
    ) {
        if let Ok(FileReport::Received { .. }) = result {
            self.interrupt(machine, from, until - from + RESET);
        }
    }

    /// In worlds with interruptions, a process is often killed within this time after `from`.
    fn interrupt(&mut self, machine: usize, from: u64, within: u64) {
        if self.may_strike(Fault::Interruptions) && self.faults.random.permille(500) {
            let at = from + self.faults.random.below(within);
            self.plan_kill(machine, at, Death::Killed);
        }
    }
}
