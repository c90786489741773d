//! Applies log files to a state machine, and compares its state with the cluster's.

use raft_model::{Batch, Index};

use super::error::{Checked, Error, Finding, Flaw};
use super::log_file::LogFile;
use super::name::{Fingerprint, Name};
use super::target::Target;

/// A state machine into which an archive can be replayed.
pub trait Replayable {
    /// Reads and checks a base. Only a good one replaces the state.
    fn load(&mut self, target: &Target, base: &Name) -> Checked<()>;

    /// `file` is where the entries come from.
    fn apply(&mut self, entries: Batch, file: &Name) -> Result<(), Error>;

    fn hash(&mut self) -> Result<u128, Error>;
}

pub struct Replayer<M> {
    pub machine: M,
    /// The last entry that was applied; `None` without a state that can be trusted.
    pub position: Option<Index>,
    /// Of that entry, unless it came with a base.
    fingerprint: Option<Fingerprint>,
    /// How many of the cluster's state hashes it has matched, and the entry of the last one.
    pub matched_hashes: u64,
    pub last_matched: Index,
}

impl<M: Replayable> Replayer<M> {
    pub const fn new(machine: M) -> Replayer<M> {
        Replayer {
            machine,
            position: None,
            fingerprint: None,
            matched_hashes: 0,
            last_matched: Index::ZERO,
        }
    }

    /// Replaces the state by that of a base.
    pub fn load(&mut self, target: &Target, base: &Name) -> Checked<()> {
        let loaded = self.machine.load(target, base)?;
        if loaded.is_ok() {
            self.position = Some(base.last.index);
            self.fingerprint = None;
            self.last_matched = base.last.index;
        }
        Ok(loaded)
    }

    /// Whether the file's entries continue the state, or overlap with it.
    pub fn reaches(&self, file: &Name) -> bool {
        self.position >= Some(file.after)
    }

    /// Applies the entries of a file that it [reaches](Replayer::reaches), up to `last`. If the state then
    /// differs from the cluster's, it is given up.
    pub fn advance(&mut self, file: &LogFile, last: Index) -> Checked<()> {
        if self.is_contradicted_by(file) {
            self.position = None;
            let message =
                "it continues other entries than those before it: the nodes were rolled back";
            return Ok(Err(Finding::new(Flaw::Differs, &file.name, message)));
        }
        if let Some(checkpoint) = file.checkpoint
            && self.position < Some(checkpoint.index)
            && checkpoint.index <= last
        {
            self.apply(file, checkpoint.index)?;
            let replayed = self.machine.hash()?;
            if let Err(finding) = self.compare(&file.name, replayed, checkpoint.hash) {
                self.position = None;
                return Ok(Err(finding));
            }
        }
        self.apply(file, last).map(Ok)
    }

    /// Compares a hash of the replay at the present entry with the cluster's, which `file` has.
    pub fn compare(&mut self, file: &Name, replayed: u128, recorded: u128) -> Result<(), Finding> {
        let index = self.position.expect("there is a state");
        if replayed != recorded {
            let message = format!(
                "the replay has the state hash {replayed:032x} at entry {index}, and the cluster had \
                 {recorded:032x}"
            );
            return Err(Finding::new(Flaw::Differs, file, message));
        }
        self.matched_hashes += 1;
        self.last_matched = index;
        Ok(())
    }

    /// Whether the file knows another entry in the place of the last one that was applied.
    fn is_contradicted_by(&self, file: &LogFile) -> bool {
        let Some((index, applied)) = self.position.zip(self.fingerprint) else { return false };
        let known = if index == file.name.after {
            file.fingerprint_before()
        } else {
            file.fingerprint_of(index)
        };
        known.is_some_and(|known| known != applied)
    }

    fn apply(&mut self, file: &LogFile, last: Index) -> Result<(), Error> {
        let first = self.position.expect("the caller has checked that it reaches the file").next();
        let Some(entries) = file.entries.as_ref().and_then(|all| all.slice(first, last)) else {
            return Ok(());
        };
        self.position = Some(entries.last().index);
        self.fingerprint = file.fingerprint_of(entries.last().index);
        self.machine.apply(entries, &file.name)
    }
}
