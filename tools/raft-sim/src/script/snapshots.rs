//! Snapshots in tests: files of bytes, on a disk or in transfer between two nodes.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes};
use raft_consensus::{Input, Output};
use raft_model::{
    Body, ByteReader, Chunk, Configuration, Hash128, Index, LogId, LogTime, Member, Message,
    SnapshotId, Span, Term,
};

use super::host::Host;

/// A state machine that remembers everything it was given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordingMachine {
    /// The last entry that was applied.
    pub last: LogId,
    /// Its log time.
    pub time: LogTime,
    /// The id and payload of each entry.
    pub applied: Vec<(LogId, Vec<u8>)>,
}

impl RecordingMachine {
    /// A state that counts as the result of all entries up to `last`.
    pub const fn new(last: LogId) -> RecordingMachine {
        RecordingMachine { last, time: LogTime(0), applied: Vec::new() }
    }
}

/// A snapshot file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// Identifies the file.
    pub id: SnapshotId,
    /// The configuration as of the last entry, and its log index.
    pub configuration: (Index, Configuration),
    /// The state.
    pub machine: RecordingMachine,
    bytes: Bytes,
}

impl Snapshot {
    /// The snapshot of this state.
    pub fn new(machine: &RecordingMachine, configuration: (Index, Configuration)) -> Snapshot {
        let mut bytes = Vec::new();
        bytes.put_u64(machine.last.term.0);
        bytes.put_u64(machine.last.index.0);
        bytes.put_u64(machine.time.0);
        bytes.put_u64(configuration.0.0);
        let mut encoded = Vec::new();
        configuration.1.encode(&mut encoded);
        bytes.put_u64(encoded.len() as u64);
        bytes.put_slice(&encoded);
        for (id, payload) in &machine.applied {
            bytes.put_u64(id.term.0);
            bytes.put_u64(id.index.0);
            bytes.put_u64(payload.len() as u64);
            bytes.put_slice(payload);
        }
        let hash = Hash128::new().bytes(&bytes).finish();
        let id = SnapshotId { last: machine.last, bytes: bytes.len() as u64, hash };
        Snapshot { id, configuration, machine: machine.clone(), bytes: bytes.into() }
    }

    /// A chunk of the file, with at most `bytes` bytes.
    pub(crate) fn chunk(&self, offset: u64, bytes: u64) -> Chunk {
        let end = (offset + bytes).min(self.id.bytes);
        let bytes = self.bytes.slice(offset as usize..end as usize);
        Chunk { snapshot: self.id, offset, bytes }
    }

    /// Decodes a file, if it matches this id.
    fn read(id: SnapshotId, file: &[u8]) -> Option<Snapshot> {
        if file.len() as u64 != id.bytes || Hash128::new().bytes(file).finish() != id.hash {
            return None;
        }
        let mut rest = file;
        let last = LogId::new(Term(rest.get_u64()), Index(rest.get_u64()));
        let time = LogTime(rest.get_u64());
        let index = Index(rest.get_u64());
        let length = rest.get_u64() as usize;
        let configuration = Configuration::decode(&mut ByteReader::new(&rest[..length])).ok()?;
        rest.advance(length);
        let mut applied = Vec::new();
        while !rest.is_empty() {
            let id = LogId::new(Term(rest.get_u64()), Index(rest.get_u64()));
            let length = rest.get_u64() as usize;
            applied.push((id, rest[..length].to_vec()));
            rest.advance(length);
        }
        let (machine, bytes) = (RecordingMachine { last, time, applied }, file.to_vec().into());
        Some(Snapshot { id, configuration: (index, configuration), machine, bytes })
    }
}

/// A partly received file.
#[derive(Clone, Debug)]
pub struct Part {
    /// The snapshot that the bytes belong to.
    pub snapshot: SnapshotId,
    /// The bytes that have arrived.
    pub bytes: Vec<u8>,
}

/// A pending read of a chunk.
#[derive(Clone, Debug)]
pub(crate) struct ChunkRead {
    peer: Member,
    ticket: u64,
    snapshot: SnapshotId,
    offset: u64,
    max_bytes: u64,
}

/// The pending work of the file thread, in order for each kind, and its last results.
#[derive(Clone, Default, Debug)]
pub struct Files {
    /// Chunks to read for other members.
    pub(crate) reads: VecDeque<ChunkRead>,
    /// Chunks to store.
    pub(crate) stores: VecDeque<Chunk>,
    /// The received snapshot to verify and load.
    pub(crate) loading: Option<SnapshotId>,
    /// How far the log may be removed, and how far no other member needs it.
    pub(crate) compactions: VecDeque<(Index, Index)>,
    /// The last snapshot that was loaded, until it is installed.
    pub loaded: Option<Snapshot>,
    last_read: BTreeMap<Member, Chunk>,
}

impl Files {
    /// Whether anything but compaction is to do.
    pub(crate) fn has_work(&self) -> bool {
        !self.reads.is_empty() || !self.stores.is_empty() || self.loading.is_some()
    }
}

impl Host {
    /// Carries out what the core asks for about snapshots. Other outputs need nothing.
    pub(super) fn carry_out_for_files(&mut self, output: Output) {
        match output {
            Output::ReadChunk { peer, ticket, snapshot, offset, max_bytes } => {
                self.files.reads.push_back(ChunkRead { peer, ticket, snapshot, offset, max_bytes });
            }
            Output::SendChunk { to, term, snapshot, offset, bytes } => {
                let chunk = self.files.last_read.remove(&to).expect("it was read for this member");
                assert_eq!(
                    (chunk.snapshot, chunk.offset),
                    (snapshot, offset),
                    "what was read last"
                );
                assert_eq!(chunk.bytes.len() as u64, bytes);
                let body = Body::Piece(chunk);
                self.outbox.push_back(Message { from: self.me(), to, term, body });
            }
            Output::StoreChunk { snapshot, offset, bytes } => {
                self.files.stores.push_back(Chunk { snapshot, offset, bytes });
            }
            Output::LoadReceived(snapshot) => {
                assert_eq!(self.files.loading.replace(snapshot), None, "one at a time");
            }
            Output::DiscardReceived(snapshot) => {
                self.files.stores.retain(|chunk| chunk.snapshot != snapshot);
                self.disk.part.take_if(|part| part.snapshot == snapshot);
            }
            Output::Install { snapshot, begins_anew } => self.install(snapshot, begins_anew),
            Output::Compact { through, wanted } => {
                self.files.compactions.push_back((through, wanted));
            }
            Output::KeepSnapshots(kept) => {
                self.disk.snapshots.retain(|snapshot| kept.contains(&snapshot.id));
            }
            _ => {}
        }
    }

    /// Takes a snapshot of what is applied. `None` if there is nothing new, or if the last applied
    /// entry isn't durable in the log yet.
    pub fn take_snapshot(&mut self) -> Option<SnapshotId> {
        let last = self.machine.last;
        let known = self.disk.snapshots.first().is_some_and(|newest| newest.id.last >= last);
        if known || last.index > self.raft().durable() || last == LogId::ORIGIN {
            return None;
        }
        let configuration = self.raft().configuration_as_of(last.index);
        let (at, configuration) = configuration.expect("the latest is remembered");
        let snapshot = Snapshot::new(&self.machine, (at, configuration.clone()));
        let id = snapshot.id;
        self.disk.keep(snapshot);
        self.handle(Input::SnapshotSaved(id));
        Some(id)
    }

    /// Answers the oldest read of a chunk. `lost`: the file turns out to be damaged.
    pub fn read_chunk(&mut self, lost: bool) {
        let Some(read) = self.files.reads.pop_front() else { return };
        let ChunkRead { peer, ticket, snapshot, offset, max_bytes } = read;
        let found = self.disk.snapshots.iter().find(|kept| kept.id == snapshot);
        let Some(file) = found.filter(|_| !lost) else {
            return self.handle(Input::ChunkLost { peer, ticket });
        };
        let chunk = file.chunk(offset, max_bytes);
        let length = chunk.bytes.len() as u64;
        self.files.last_read.insert(peer, chunk);
        self.handle(Input::ChunkRead { peer, ticket, bytes: length });
    }

    /// Stores the oldest chunk that has arrived.
    pub fn store_chunk(&mut self) {
        let Some(Chunk { snapshot, offset, bytes }) = self.files.stores.pop_front() else { return };
        let fresh = Part { snapshot, bytes: Vec::new() };
        let part = self.disk.part.take().filter(|part| part.snapshot == snapshot);
        let mut part = part.unwrap_or(fresh);
        assert!(offset as usize <= part.bytes.len(), "a hole in what was received");
        part.bytes.truncate(offset as usize);
        part.bytes.extend_from_slice(&bytes);
        let has = part.bytes.len() as u64;
        self.disk.part = Some(part);
        self.handle(Input::ChunkStored { snapshot, has });
    }

    /// Verifies a received file and gives it its final name. `bad`: the file turns out to be
    /// damaged from this offset on.
    pub fn load(&mut self, bad: Option<u64>) {
        let Some(snapshot) = self.files.loading.take() else { return };
        let mut part = self.disk.part.take().expect("all of it was stored");
        assert_eq!(part.snapshot, snapshot);
        match Snapshot::read(snapshot, &part.bytes).filter(|_| bad.is_none()) {
            Some(file) => self.accept(file),
            None => {
                let has = bad.unwrap_or(0);
                part.bytes.truncate(has as usize);
                self.disk.part = Some(part);
                self.handle(Input::SnapshotRefused { snapshot, has });
            }
        }
    }

    /// Accepts the received file whatever it contains, as if its sender had lied about it.
    pub fn load_unchecked(&mut self, configuration: (Index, Configuration)) {
        let Some(snapshot) = self.files.loading.take() else { return };
        let part = self.disk.part.take().expect("all of it was stored");
        let (machine, bytes) = (RecordingMachine::new(snapshot.last), part.bytes.into());
        self.accept(Snapshot { id: snapshot, configuration, machine, bytes });
    }

    fn accept(&mut self, file: Snapshot) {
        self.files.loaded = Some(file.clone());
        self.disk.keep(file.clone());
        let Snapshot { id: snapshot, configuration, machine, .. } = file;
        self.handle(Input::SnapshotReceived { snapshot, configuration, log_time: machine.time });
    }

    /// Does one piece of work of each kind.
    pub(super) fn work_on_files(&mut self) {
        self.read_chunk(false);
        self.store_chunk();
        self.load(None);
    }

    /// Replaces the state machine's state by the loaded one, which must be newer.
    pub(crate) fn install(&mut self, snapshot: SnapshotId, begins_anew: bool) {
        let loaded = self.files.loaded.take().expect("it was loaded");
        assert_eq!(loaded.id, snapshot);
        assert!(loaded.machine.last.index > self.machine.last.index, "the state goes back");
        self.machine = loaded.machine;
        if begins_anew {
            self.entries.clear();
            self.base = snapshot.last;
            self.released = snapshot.last.index;
        }
    }

    /// Removes entries from the log up to `to`, or as far as the oldest request allows.
    pub fn compact(&mut self, to: Option<Index>) {
        let Some((through, wanted)) = self.files.compactions.pop_front() else { return };
        let base = to.unwrap_or(wanted).min(through);
        let before = self.disk.base.index.0;
        if base.0 > before && self.disk.last().index >= base {
            let count = (base.0 - before) as usize;
            self.disk.base = self.disk.entries[count - 1].header.id;
            self.disk.entries.drain(..count);
        }
        let base = self.disk.base;
        if base.index > self.base.index {
            let count = (base.index.0 - self.base.index.0) as usize;
            assert_eq!(self.entries[count - 1].header.id, base);
            self.entries.drain(..count);
            self.base = base;
            self.released = self.released.max(base.index);
        }
        self.last_read.retain(|_, span: &mut Span| span.first > base.index);
        self.handle(Input::Compacted { base });
    }
}
