//! A state machine that replays an archive: the store within this process, or another machine in its own
//! program.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use raft_archive::{Checked, Error, Name, Target};
use raft_kv_server::STORE;
use raft_model::{Batch, LogTime};
use raft_server::replay::{self, Replay, Request};
use raft_state::kv;

use crate::archive::{Base, Identities};
use crate::error::CliError;
use crate::output;
use crate::progress::Progress;

pub(super) struct ReplayMachine<'a> {
    place: Place,
    identities: &'a Identities,
}

enum Place {
    Store(Box<Replay>),
    /// The program exits when this connection is closed.
    Program(UnixStream),
}

impl raft_archive::Replayable for ReplayMachine<'_> {
    fn load(&mut self, target: &Target, name: &Name) -> Checked<()> {
        let mut progress = Progress::waiting_for();
        let mut show = |bytes| progress.say(format!("reading a base: {}", output::bytes(bytes)));
        let fetched = Base::fetch(target, name, self.identities, &mut show)?;
        if let Ok(base) = &fetched {
            self.request(Request::Load(base.path())).map_err(|error| error.detail(name.path()))?;
        }
        Ok(fetched.map(drop))
    }

    fn apply(&mut self, entries: Batch, file: &Name) -> Result<(), Error> {
        self.request(Request::Apply(entries)).map_err(|error| error.detail(file.path()))?;
        Ok(())
    }

    fn hash(&mut self) -> Result<u128, Error> {
        Ok(self.request(Request::Hash)?)
    }
}

impl<'a> ReplayMachine<'a> {
    pub(super) fn start(
        program: Option<&Path>,
        identities: &'a Identities,
    ) -> Result<ReplayMachine<'a>, CliError> {
        let place = match program {
            None => Place::Store(Box::new(Replay::new(STORE))),
            Some(path) => {
                let started = spawn(path).map_err(|error| CliError::file(path, "started", &error));
                Place::Program(started?)
            }
        };
        Ok(ReplayMachine { place, identities })
    }

    /// Lets lifetimes run until a log time. A program that was built with version 0.9 can't.
    pub(super) fn idle_until(&mut self, time: LogTime) {
        if let Err(error) = self.send(Request::IdleUntil(time)) {
            log::warn!("lifetimes will resume from the last entry, since {error}");
        }
    }

    /// Writes a snapshot into an empty file, and returns its state hash.
    pub(super) fn save(&mut self, path: &Path) -> Result<u128, CliError> {
        let saved = self.send(Request::Save(path.to_owned()));
        saved
            .map_err(|error| CliError::local(format!("{} can't be written", path.display()), error))
    }

    /// The state, unless another program has it.
    pub(super) fn store(&self) -> Option<&kv::Machine> {
        match &self.place {
            Place::Store(replay) => replay.machine(),
            Place::Program(_) => None,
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
        match &mut self.place {
            Place::Store(replay) => replay.answer(request),
            Place::Program(connection) => request.send(connection),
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
