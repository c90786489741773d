//! The state machine into which an archive is replayed: either the built-in store in this process,
//! or a custom state machine in a child process.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use raft_archive::{ArchiveError, ArchiveTarget, FileName, FileReadResult};
use raft_kv_server::KV_STORE;
use raft_model::{Batch, LogTime};
use raft_server::replay::{self, ReplayEngine, ReplayRequest};
use raft_state::kv;

use crate::archive::{FullBackupFile, Identities};
use crate::error::CliError;
use crate::output;
use crate::progress::Progress;

pub(super) struct ReplayMachine<'a> {
    backend: ReplayBackend,
    /// The private keys that decrypt the archive.
    identities: &'a Identities,
}

enum ReplayBackend {
    InProcess(Box<ReplayEngine>),
    /// The child exits when this connection is closed.
    ChildProcess(UnixStream),
}

impl raft_archive::Replayable for ReplayMachine<'_> {
    fn load(&mut self, target: &ArchiveTarget, name: &FileName) -> FileReadResult<()> {
        let mut progress = Progress::message_spinner();
        let mut on_progress = |bytes| {
            progress.set_message(format!("reading a full backup: {}", output::format_bytes(bytes)))
        };
        let download = FullBackupFile::download(target, name, self.identities, &mut on_progress)?;
        if let Ok(backup) = &download {
            self.execute(ReplayRequest::Load(backup.path()))
                .map_err(|error| error.detail(name.path()))?;
        }
        Ok(download.map(drop))
    }

    fn apply(&mut self, entries: Batch, file: &FileName) -> Result<(), ArchiveError> {
        self.execute(ReplayRequest::Apply(entries)).map_err(|error| error.detail(file.path()))?;
        Ok(())
    }

    fn state_hash(&mut self) -> Result<u128, ArchiveError> {
        Ok(self.execute(ReplayRequest::Hash)?)
    }
}

impl<'a> ReplayMachine<'a> {
    /// Spawns `program`, which contains a custom state machine, or uses the built-in store if it is
    /// `None`.
    pub(super) fn start(
        program: Option<&Path>,
        identities: &'a Identities,
    ) -> Result<ReplayMachine<'a>, CliError> {
        let backend = match program {
            None => ReplayBackend::InProcess(Box::new(ReplayEngine::new(KV_STORE))),
            Some(path) => {
                let connection =
                    spawn_program(path).map_err(|error| CliError::file_io(path, "started", &error));
                ReplayBackend::ChildProcess(connection?)
            }
        };
        Ok(ReplayMachine { backend, identities })
    }

    /// Advances log time to `time`. Programs built with version 0.9 don't support this.
    pub(super) fn advance_time_to(&mut self, time: LogTime) {
        if let Err(error) = self.send(ReplayRequest::AdvanceTime(time)) {
            log::warn!("TTLs will resume from the last entry, since {error}");
        }
    }

    /// Writes a snapshot into an empty file, and returns its state hash.
    pub(super) fn save_snapshot(&mut self, path: &Path) -> Result<u128, CliError> {
        let result = self.send(ReplayRequest::Save(path.to_owned()));
        result.map_err(|error| {
            CliError::local_io(format!("{} can't be written", path.display()), error)
        })
    }

    /// Returns the key-value store, or `None` if the state is in a child process.
    pub(super) fn store(&self) -> Option<&kv::Machine> {
        match &self.backend {
            ReplayBackend::InProcess(engine) => engine.machine(),
            ReplayBackend::ChildProcess(_) => None,
        }
    }

    /// Like `send`, for a request on files whose checksums are verified, so any failure is blamed
    /// on the state machine.
    fn execute(&mut self, request: ReplayRequest) -> Result<u128, CliError> {
        self.send(request).map_err(|error| {
            CliError::usage(format!("the replay has failed: {error}")).hint(
                "use the version that the nodes run; if they run a custom state machine, name \
                 their program with --program",
            )
        })
    }

    /// Runs a request in the backend. Returns the state hash for `Hash` and `Save`, and 0
    /// otherwise.
    fn send(&mut self, request: ReplayRequest) -> Result<u128, String> {
        match &mut self.backend {
            ReplayBackend::InProcess(engine) => engine.handle_request(request),
            ReplayBackend::ChildProcess(connection) => request.send(connection),
        }
    }
}

fn spawn_program(program: &Path) -> std::io::Result<UnixStream> {
    let (parent_socket, child_socket) = UnixStream::pair()?;
    let mut command = Command::new(program);
    command.arg(replay::REPLAY_FLAG).stdin(OwnedFd::from(child_socket)).stdout(Stdio::null());
    command.spawn()?;
    Ok(parent_socket)
}
