//! Applies archived entries to a snapshot, without a cluster. `raft-ctl backup` does this itself
//! for the key-value store. For a custom state machine, it starts that state machine's program with
//! [`REPLAY_FLAG`], and sends it the same [`ReplayRequest`]s.
//!
//! This module is public only for the project's own programs and tests, and may change in any
//! version. The message format is stable; see docs/specs/archive-format.md.

use std::any::Any;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use byteorder::{LittleEndian, ReadBytesExt, WriteBytesExt};
use raft_model::{Batch, ByteReader, ConfigurationEntry, EntryKind, LogTime};
use raft_state::machine::Error;
use raft_storage::{RealDisk, SnapshotFile, SnapshotHeader, write_snapshot};

use crate::driver::{MachineState, MachineType, SnapshotLoader, check_last_applied};
use crate::exit::ExitReason;

/// The sole argument that starts a program in replay mode. Its standard input is then a socket.
pub const REPLAY_FLAG: &str = "--replay";

/// Request tags.
const TAG_LOAD: u8 = 1;
const TAG_APPLY: u8 = 2;
const TAG_HASH: u8 = 3;
const TAG_SAVE: u8 = 4;
const TAG_ADVANCE_TIME: u8 = 5;

/// Response tags.
const TAG_OK: u8 = 0;
const TAG_ERROR: u8 = 1;

const MAX_MESSAGE_BYTES: u32 = 64 << 20;

/// The response to a request that doesn't need the state hash, which may be slow to compute.
const NO_HASH: u128 = 0;

/// A command for a `ReplayEngine`.
#[derive(Debug)]
pub enum ReplayRequest {
    /// Replace the state with the contents of this snapshot file.
    Load(PathBuf),
    /// Apply the next entries.
    Apply(Batch),
    /// Return the state hash.
    Hash,
    /// Write a snapshot to this empty file, and return its state hash.
    Save(PathBuf),
    /// Advance log time without applying an entry.
    AdvanceTime(LogTime),
}

/// Holds one state machine, and executes replay requests on it.
#[derive(Debug)]
pub struct ReplayEngine {
    machine_type: MachineType,
    state: Option<ReplayState>,
}

#[derive(Debug)]
struct ReplayState {
    machine: MachineState,
    /// The header that a snapshot of the current state would have.
    header: SnapshotHeader,
}

impl ReplayEngine {
    #[must_use]
    pub const fn new(machine_type: MachineType) -> ReplayEngine {
        ReplayEngine { machine_type, state: None }
    }

    /// Executes a request. Returns the state hash for `Hash` and `Save`, and 0 otherwise.
    pub fn handle_request(&mut self, request: ReplayRequest) -> Result<u128, String> {
        self.execute(request).map_err(|error| error.to_string())
    }

    /// The state machine, if one of this type is loaded.
    #[must_use]
    pub fn machine<M: Any>(&self) -> Option<&M> {
        self.state.as_ref()?.machine.0.as_any().downcast_ref()
    }

    /// Serves requests from standard input until it is closed.
    pub fn serve(mut self) -> io::Result<()> {
        let mut connection = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        loop {
            let (tag, payload) = match read_message(&mut connection) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                message => message?,
            };
            match ReplayRequest::decode(tag, payload)
                .and_then(|request| self.handle_request(request))
            {
                Ok(hash) => write_message(TAG_OK, &hash.to_le_bytes(), &mut connection)?,
                Err(text) => write_message(TAG_ERROR, text.as_bytes(), &mut connection)?,
            }
        }
    }

    fn execute(&mut self, request: ReplayRequest) -> Result<u128, Error> {
        match (request, &mut self.state) {
            (ReplayRequest::Load(path), state) => {
                // Drop the old state first: two states may not fit in memory.
                *state = None;
                *state = Some(ReplayState::load(&path, &self.machine_type)?);
                Ok(NO_HASH)
            }
            (_, None) => Err("no snapshot is loaded".into()),
            (ReplayRequest::Apply(entries), Some(state)) => state.apply(&entries).map(|()| NO_HASH),
            (ReplayRequest::Hash, Some(state)) => state.machine.0.try_state_hash(),
            (ReplayRequest::Save(path), Some(state)) => state.save(&path),
            (ReplayRequest::AdvanceTime(time), state) => {
                *state = state.take().map(|state| state.advance_time(time));
                Ok(NO_HASH)
            }
        }
    }
}

impl ReplayState {
    fn load(path: &Path, machine_type: &MachineType) -> Result<ReplayState, Error> {
        let file = SnapshotFile::open(&RealDisk, path)??;
        let header = file.header().clone();
        let mut sink = SnapshotLoader::background_sink(machine_type);
        file.read(&mut |payload| sink.take(payload))??;
        sink.finish()?;
        let machine = SnapshotLoader::extract_state(sink);
        check_last_applied(&machine, header.last, header.time)?;
        Ok(ReplayState { machine, header })
    }

    fn apply(&mut self, entries: &Batch) -> Result<(), Error> {
        if entries.first().index != self.header.last.index.next() {
            return Err(
                format!("entry {} doesn't follow {}", entries.first(), self.header.last).into()
            );
        }
        self.machine.0.replay(entries).map_err(|error| ExitReason::from(error).to_string())?;
        for entry in entries.iter().filter(|entry| entry.kind() == EntryKind::CONFIGURATION) {
            let configuration = ConfigurationEntry::decode(entry.payload())?.configuration;
            self.header.configuration = (entry.id().index, configuration);
        }
        self.header.last = entries.last();
        self.header.time = self.machine.0.common().log_time();
        Ok(())
    }

    fn advance_time(self, time: LogTime) -> ReplayState {
        let ReplayState { machine, mut header } = self;
        let machine = machine.advance_time_to(time);
        header.time = machine.0.common().log_time();
        ReplayState { machine, header }
    }

    fn save(&mut self, path: &Path) -> Result<u128, Error> {
        let hash = self.machine.0.try_state_hash()?;
        let mut file = BufWriter::new(File::options().write(true).open(path)?);
        write_snapshot(&self.header, &mut self.machine.0.snapshot_image(hash), &mut file)?;
        file.flush()?;
        Ok(hash)
    }
}

impl ReplayRequest {
    /// Sends the request to a program that was started with [`REPLAY_FLAG`], and waits for the
    /// response.
    pub fn send(&self, connection: &mut UnixStream) -> Result<u128, String> {
        let write_result = match self {
            ReplayRequest::Load(path) => {
                write_message(TAG_LOAD, path.as_os_str().as_bytes(), connection)
            }
            ReplayRequest::Apply(entries) => write_message(TAG_APPLY, &entries.bytes(), connection),
            ReplayRequest::AdvanceTime(time) => {
                write_message(TAG_ADVANCE_TIME, &time.0.to_le_bytes(), connection)
            }
            ReplayRequest::Hash => write_message(TAG_HASH, &[], connection),
            ReplayRequest::Save(path) => {
                write_message(TAG_SAVE, path.as_os_str().as_bytes(), connection)
            }
        };
        let response = write_result.and_then(|()| read_message(connection));
        let (tag, payload) =
            response.map_err(|error| format!("the program doesn't answer: {error}"))?;
        match (tag, payload.first_chunk()) {
            (TAG_OK, Some(hash)) => Ok(u128::from_le_bytes(*hash)),
            _ => Err(String::from_utf8_lossy(&payload).into_owned()),
        }
    }

    fn decode(tag: u8, payload: Vec<u8>) -> Result<ReplayRequest, String> {
        Ok(match tag {
            TAG_LOAD => ReplayRequest::Load(OsString::from_vec(payload).into()),
            TAG_APPLY => ReplayRequest::Apply(
                Batch::parse(payload.into()).map_err(|error| error.to_string())?,
            ),
            TAG_HASH => ReplayRequest::Hash,
            TAG_SAVE => ReplayRequest::Save(OsString::from_vec(payload).into()),
            TAG_ADVANCE_TIME => {
                let time = ByteReader::new(&payload).u64("log time");
                ReplayRequest::AdvanceTime(LogTime(time.map_err(|error| error.to_string())?))
            }
            _ => return Err(format!("this program doesn't know request {tag}")),
        })
    }
}

fn write_message(tag: u8, payload: &[u8], out: &mut impl Write) -> io::Result<()> {
    out.write_u8(tag)?;
    out.write_u32::<LittleEndian>(payload.len() as u32)?;
    out.write_all(payload)
}

fn read_message(input: &mut impl Read) -> io::Result<(u8, Vec<u8>)> {
    let tag = input.read_u8()?;
    let length = input.read_u32::<LittleEndian>()?;
    if length > MAX_MESSAGE_BYTES {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut payload = vec![0; length as usize];
    input.read_exact(&mut payload)?;
    Ok((tag, payload))
}
