//! Applies archived entries to a snapshot, without a cluster. `raft-ctl backup` does that for the store. For
//! another machine, it starts that machine's program with [`OPTION`], and sends it the same [`Request`]s.
//!
//! Public only for the programs and tests of this project: any version may change it. The messages are
//! promised, and docs/archive-format.md describes them.

use std::any::Any;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use byteorder::{LittleEndian, ReadBytesExt, WriteBytesExt};
use raft_model::{Batch, ByteReader, Configuration, EntryKind, LogTime};
use raft_state::machine::Error;
use raft_storage::{RealDisk, SnapshotFile, SnapshotHead, write_snapshot};

use crate::driver::{Loading, MachineState, MachineType, check_end};
use crate::exit::Exit;

/// The only argument of a program that is to replay. Its standard input is then a socket.
pub const OPTION: &str = "--replay";

/// The tags of requests.
const LOAD: u8 = 1;
const APPLY: u8 = 2;
const HASH: u8 = 3;
const SAVE: u8 = 4;
const IDLE: u8 = 5;

/// The tags of answers.
const DONE: u8 = 0;
const FAILED: u8 = 1;

const MAX_MESSAGE_BYTES: u32 = 64 << 20;

/// The answer to a request that doesn't ask for the state hash, which may be slow to compute.
const NO_HASH: u128 = 0;

#[derive(Debug)]
pub enum Request {
    /// Replace the state by that of this snapshot.
    Load(PathBuf),
    /// Apply the next entries.
    Apply(Batch),
    /// Tell the state hash.
    Hash,
    /// Write a snapshot into this empty file, and tell its state hash.
    Save(PathBuf),
    /// Let log time pass without an entry.
    IdleUntil(LogTime),
}

#[derive(Debug)]
pub struct Replay {
    machine_type: MachineType,
    state: Option<State>,
}

#[derive(Debug)]
struct State {
    machine: MachineState,
    /// The head of a snapshot of the present state.
    head: SnapshotHead,
}

impl Replay {
    #[must_use]
    pub const fn new(machine_type: MachineType) -> Replay {
        Replay { machine_type, state: None }
    }

    pub fn answer(&mut self, request: Request) -> Result<u128, String> {
        self.carry_out(request).map_err(|error| error.to_string())
    }

    /// The state machine, if one of this type is loaded.
    #[must_use]
    pub fn machine<M: Any>(&self) -> Option<&M> {
        self.state.as_ref()?.machine.0.as_any().downcast_ref()
    }

    /// Answers the requests on standard input until that is closed.
    pub fn serve(mut self) -> io::Result<()> {
        let mut connection = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        loop {
            let (tag, payload) = match read_message(&mut connection) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                message => message?,
            };
            match Request::decode(tag, payload).and_then(|request| self.answer(request)) {
                Ok(hash) => write_message(DONE, &hash.to_le_bytes(), &mut connection)?,
                Err(text) => write_message(FAILED, text.as_bytes(), &mut connection)?,
            }
        }
    }

    fn carry_out(&mut self, request: Request) -> Result<u128, Error> {
        match (request, &mut self.state) {
            (Request::Load(path), state) => {
                // There may be no memory for two states.
                *state = None;
                *state = Some(State::load(&path, &self.machine_type)?);
                Ok(NO_HASH)
            }
            (_, None) => Err("no snapshot is loaded".into()),
            (Request::Apply(entries), Some(state)) => state.apply(&entries).map(|()| NO_HASH),
            (Request::Hash, Some(state)) => state.machine.0.try_state_hash(),
            (Request::Save(path), Some(state)) => state.save(&path),
            (Request::IdleUntil(time), state) => {
                *state = state.take().map(|state| state.idle_until(time));
                Ok(NO_HASH)
            }
        }
    }
}

impl State {
    fn load(path: &Path, machine_type: &MachineType) -> Result<State, Error> {
        let file = SnapshotFile::open(&RealDisk, path)??;
        let head = file.head().clone();
        let mut sink = Loading::sink_on_thread(machine_type);
        file.read(&mut |payload| sink.take(payload))??;
        sink.finish()?;
        let machine = Loading::machine(sink);
        check_end(&machine, head.last, head.time)?;
        Ok(State { machine, head })
    }

    fn apply(&mut self, entries: &Batch) -> Result<(), Error> {
        if entries.first().index != self.head.last.index.next() {
            return Err(
                format!("entry {} doesn't follow {}", entries.first(), self.head.last).into()
            );
        }
        self.machine.0.replay(entries).map_err(|halt| Exit::from(halt).to_string())?;
        for entry in entries.iter().filter(|entry| entry.kind() == EntryKind::CONFIGURATION) {
            let members = Configuration::decode(&mut ByteReader::new(entry.payload()))?;
            self.head.configuration = (entry.id().index, members);
        }
        self.head.last = entries.last();
        self.head.time = self.machine.0.common().log_time();
        Ok(())
    }

    fn idle_until(self, time: LogTime) -> State {
        let State { machine, mut head } = self;
        let machine = machine.idle_until(time);
        head.time = machine.0.common().log_time();
        State { machine, head }
    }

    fn save(&mut self, path: &Path) -> Result<u128, Error> {
        let hash = self.machine.0.try_state_hash()?;
        let mut file = BufWriter::new(File::options().write(true).open(path)?);
        write_snapshot(&self.head, &mut self.machine.0.image(hash), &mut file)?;
        file.flush()?;
        Ok(hash)
    }
}

impl Request {
    /// Has a program that was started with [`OPTION`] carry it out.
    pub fn send(&self, connection: &mut UnixStream) -> Result<u128, String> {
        let sent = match self {
            Request::Load(path) => write_message(LOAD, path.as_os_str().as_bytes(), connection),
            Request::Apply(entries) => write_message(APPLY, &entries.bytes(), connection),
            Request::IdleUntil(time) => write_message(IDLE, &time.0.to_le_bytes(), connection),
            Request::Hash => write_message(HASH, &[], connection),
            Request::Save(path) => write_message(SAVE, path.as_os_str().as_bytes(), connection),
        };
        let answer = sent.and_then(|()| read_message(connection));
        let (tag, payload) =
            answer.map_err(|error| format!("the program doesn't answer: {error}"))?;
        match (tag, payload.first_chunk()) {
            (DONE, Some(hash)) => Ok(u128::from_le_bytes(*hash)),
            _ => Err(String::from_utf8_lossy(&payload).into_owned()),
        }
    }

    fn decode(tag: u8, payload: Vec<u8>) -> Result<Request, String> {
        Ok(match tag {
            LOAD => Request::Load(OsString::from_vec(payload).into()),
            APPLY => {
                Request::Apply(Batch::parse(payload.into()).map_err(|error| error.to_string())?)
            }
            HASH => Request::Hash,
            SAVE => Request::Save(OsString::from_vec(payload).into()),
            IDLE => {
                let time = ByteReader::new(&payload).u64("log time");
                Request::IdleUntil(LogTime(time.map_err(|error| error.to_string())?))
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
