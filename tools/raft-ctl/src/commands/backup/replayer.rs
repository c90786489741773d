//! A state machine that replays an archive: the store within this process, or another machine in its own
//! program.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use raft_node::kv;
use raft_node::kv_server::STORE;
use raft_node::model::Index;
use raft_node::replay::{self, Replay, Request};

use crate::archive::{Base, Finding, Flaw, LogFile, Name};
use crate::error::CliError;

pub(super) struct Replayer {
    machine: Machine,
    /// The last entry that was applied; `None` without a state that can be trusted.
    pub(super) position: Option<Index>,
    /// How many of the cluster's state hashes it has matched, and the entry of the last one.
    pub(super) matched_hashes: u64,
    pub(super) last_matched: Index,
}

enum Machine {
    Store(Box<Replay>),
    /// The program exits when this connection is closed.
    Program(UnixStream),
}

impl Replayer {
    pub(super) fn start(program: Option<&Path>) -> Result<Replayer, CliError> {
        let machine = match program {
            None => Machine::Store(Box::new(Replay::new(STORE))),
            Some(path) => {
                let started = spawn(path).map_err(|error| CliError::file(path, "started", &error));
                Machine::Program(started?)
            }
        };
        Ok(Replayer { machine, position: None, matched_hashes: 0, last_matched: Index::ZERO })
    }

    /// Replaces the state by that of a base.
    pub(super) fn load(&mut self, name: &Name, base: &Base) -> Result<(), CliError> {
        self.request(Request::Load(base.path())).map_err(|error| error.detail(name.path()))?;
        self.position = Some(name.last.index);
        self.last_matched = name.last.index;
        Ok(())
    }

    /// Whether the file's entries continue the state, or overlap with it.
    pub(super) fn reaches(&self, file: &Name) -> bool {
        self.position >= Some(file.after)
    }

    /// Applies the entries of a file that it [reaches](Replayer::reaches), up to `last`. If the state then
    /// differs from the cluster's, it is given up.
    pub(super) fn advance(
        &mut self,
        file: &LogFile,
        last: Index,
    ) -> Result<Option<Finding>, CliError> {
        if let Some(checkpoint) = file.checkpoint
            && self.position < Some(checkpoint.index)
            && checkpoint.index <= last
        {
            self.apply(file, checkpoint.index)?;
            let replayed = self.hash()?;
            if let Some(finding) = self.compare(&file.name, replayed, checkpoint.hash) {
                self.position = None;
                return Ok(Some(finding));
            }
        }
        self.apply(file, last)?;
        Ok(None)
    }

    /// Compares a hash of the replay at the present entry with the cluster's, which `file` has.
    pub(super) fn compare(
        &mut self,
        file: &Name,
        replayed: u128,
        recorded: u128,
    ) -> Option<Finding> {
        let index = self.position.expect("there is a state");
        if replayed != recorded {
            let message = format!(
                "the replay has the state hash {replayed:032x} at entry {index}, and the cluster had \
                 {recorded:032x}"
            );
            return Some(Finding::new(Flaw::Differs, file, message));
        }
        self.matched_hashes += 1;
        self.last_matched = index;
        None
    }

    fn apply(&mut self, file: &LogFile, last: Index) -> Result<(), CliError> {
        let first = self.position.expect("the caller has checked that it reaches the file").next();
        let Some(entries) = file.entries.as_ref().and_then(|all| all.slice(first, last)) else {
            return Ok(());
        };
        self.position = Some(entries.last().index);
        self.request(Request::Apply(entries)).map_err(|error| error.detail(file.name.path()))?;
        Ok(())
    }

    pub(super) fn hash(&mut self) -> Result<u128, CliError> {
        self.request(Request::Hash)
    }

    /// Writes a snapshot into an empty file, and returns its state hash.
    pub(super) fn save(&mut self, path: &Path) -> Result<u128, CliError> {
        let saved = self.send(Request::Save(path.to_owned()));
        saved
            .map_err(|error| CliError::local(format!("{} can't be written", path.display()), error))
    }

    /// The state, unless another program has it.
    pub(super) fn store(&self) -> Option<&kv::Machine> {
        match &self.machine {
            Machine::Store(replay) => replay.machine(),
            Machine::Program(_) => None,
        }
    }

    /// Sends a request about files whose checksums are right. So a failure is that of the machine.
    fn request(&mut self, request: Request) -> Result<u128, CliError> {
        self.send(request).map_err(|error| {
            CliError::usage(format!("the replay has failed: {error}")).hint(
                "use the version that the nodes run; if they have another state machine, name their \
                 program with --program",
            )
        })
    }

    fn send(&mut self, request: Request) -> Result<u128, String> {
        match &mut self.machine {
            Machine::Store(replay) => replay.answer(request),
            Machine::Program(connection) => request.send(connection),
        }
    }
}

fn spawn(program: &Path) -> std::io::Result<UnixStream> {
    let (own_end, its_end) = UnixStream::pair()?;
    let mut command = Command::new(program);
    command.arg(replay::OPTION).stdin(OwnedFd::from(its_end)).stdout(Stdio::null());
    command.spawn()?;
    Ok(own_end)
}
