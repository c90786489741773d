//! Snapshots for scripted nodes: in-memory files that are stored on a disk or transferred between
//! nodes.
//!
//! A `ScriptHost` wraps a Raft core, and queues the I/O that the core requests. The script decides
//! when each operation completes, by calling methods such as `read_chunk` or `compact`.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes};
use raft_consensus::{Input, Output};
use raft_model::{
    ByteReader, Configuration, Hash128, Index, IndexRange, InstallSnapshot, LogId, LogTime, Member,
    Message, MessageBody, SnapshotId, Term,
};

use super::host::ScriptHost;

/// A state machine that records every entry that it applies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordingMachine {
    /// The last entry that was applied.
    pub last_applied: LogId,
    /// The log time of the last applied entry.
    pub time: LogTime,
    /// The id and payload of each entry.
    pub applied: Vec<(LogId, Vec<u8>)>,
}

impl RecordingMachine {
    /// Creates a state that stands for the result of applying all entries up to `last_applied`.
    pub const fn new(last_applied: LogId) -> RecordingMachine {
        RecordingMachine { last_applied, time: LogTime(0), applied: Vec::new() }
    }
}

/// A snapshot file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScriptSnapshot {
    /// Identifies the file.
    pub id: SnapshotId,
    /// The configuration as of the last entry, and its log index.
    pub configuration: (Index, Configuration),
    /// The captured state.
    pub state_machine: RecordingMachine,
    bytes: Bytes,
}

impl ScriptSnapshot {
    /// Takes a snapshot of `state_machine`.
    pub fn new(
        state_machine: &RecordingMachine,
        configuration: (Index, Configuration),
    ) -> ScriptSnapshot {
        let mut bytes = Vec::new();
        bytes.put_u64(state_machine.last_applied.term.0);
        bytes.put_u64(state_machine.last_applied.index.0);
        bytes.put_u64(state_machine.time.0);
        bytes.put_u64(configuration.0.0);
        let mut encoded = Vec::new();
        configuration.1.encode(&mut encoded);
        bytes.put_u64(encoded.len() as u64);
        bytes.put_slice(&encoded);
        for (id, payload) in &state_machine.applied {
            bytes.put_u64(id.term.0);
            bytes.put_u64(id.index.0);
            bytes.put_u64(payload.len() as u64);
            bytes.put_slice(payload);
        }
        let hash = Hash128::new().bytes(&bytes).finish();
        let id = SnapshotId { last: state_machine.last_applied, bytes: bytes.len() as u64, hash };
        ScriptSnapshot {
            id,
            configuration,
            state_machine: state_machine.clone(),
            bytes: bytes.into(),
        }
    }

    /// Returns at most `max_bytes` bytes of the file, starting at `offset`.
    pub(crate) fn chunk(&self, offset: u64, max_bytes: u64) -> InstallSnapshot {
        let end = (offset + max_bytes).min(self.id.bytes);
        let bytes = self.bytes.slice(offset as usize..end as usize);
        InstallSnapshot { snapshot: self.id, offset, bytes }
    }

    /// Decodes a snapshot file. Returns `None` if its size or hash doesn't match `id`.
    fn decode(id: SnapshotId, file: &[u8]) -> Option<ScriptSnapshot> {
        if file.len() as u64 != id.bytes || Hash128::new().bytes(file).finish() != id.hash {
            return None;
        }
        let mut rest = file;
        let last_applied = LogId::new(Term(rest.get_u64()), Index(rest.get_u64()));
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
        let (state_machine, bytes) =
            (RecordingMachine { last_applied, time, applied }, file.to_vec().into());
        Some(ScriptSnapshot { id, configuration: (index, configuration), state_machine, bytes })
    }
}

/// A partly received snapshot file.
#[derive(Clone, Debug)]
pub struct PartialSnapshot {
    /// The snapshot that the bytes belong to.
    pub snapshot: SnapshotId,
    /// The bytes that have arrived.
    pub bytes: Vec<u8>,
}

#[derive(Clone, Debug)]
pub struct PendingChunkRead {
    peer: Member,
    /// The core's id for this read, which is returned with the result.
    ticket: u64,
    snapshot: SnapshotId,
    offset: u64,
    max_bytes: u64,
}

/// The pending work of the simulated file thread, queued by kind, and its latest results.
#[derive(Clone, Default, Debug)]
pub struct PendingFileWork {
    /// Chunks to read for other members.
    pub chunk_reads: VecDeque<PendingChunkRead>,
    /// Chunks to store.
    pub chunks_to_store: VecDeque<InstallSnapshot>,
    /// The received snapshot to verify and load.
    pub snapshot_to_load: Option<SnapshotId>,
    /// Compaction requests: the last index that may be removed, and the last index that no other
    /// member needs.
    pub compactions: VecDeque<(Index, Index)>,
    /// The last snapshot that was loaded, until it is installed.
    pub loaded_snapshot: Option<ScriptSnapshot>,
    last_read_chunks: BTreeMap<Member, InstallSnapshot>,
}

impl PendingFileWork {
    /// Whether any work other than compaction is pending.
    pub(crate) fn has_work(&self) -> bool {
        !self.chunk_reads.is_empty()
            || !self.chunks_to_store.is_empty()
            || self.snapshot_to_load.is_some()
    }
}

impl ScriptHost {
    /// Processes the core's outputs that concern snapshots, and ignores all others.
    pub(super) fn process_snapshot_output(&mut self, output: Output) {
        match output {
            Output::ReadChunk { peer, ticket, snapshot, offset, max_bytes } => {
                self.file_work.chunk_reads.push_back(PendingChunkRead {
                    peer,
                    ticket,
                    snapshot,
                    offset,
                    max_bytes,
                });
            }
            Output::SendChunk { to, term, snapshot, offset, bytes } => {
                let chunk = self
                    .file_work
                    .last_read_chunks
                    .remove(&to)
                    .expect("a chunk was read for this member");
                assert_eq!(
                    (chunk.snapshot, chunk.offset),
                    (snapshot, offset),
                    "the chunk to send must be the one read last"
                );
                assert_eq!(chunk.bytes.len() as u64, bytes);
                let body = MessageBody::Piece(chunk);
                self.outbox.push_back(Message { from: self.local_member(), to, term, body });
            }
            Output::StoreChunk { snapshot, offset, bytes } => {
                self.file_work.chunks_to_store.push_back(InstallSnapshot {
                    snapshot,
                    offset,
                    bytes,
                });
            }
            Output::LoadSnapshot(snapshot) => {
                assert_eq!(
                    self.file_work.snapshot_to_load.replace(snapshot),
                    None,
                    "a load is already pending"
                );
            }
            Output::DiscardSnapshot(snapshot) => {
                self.file_work.chunks_to_store.retain(|chunk| chunk.snapshot != snapshot);
                self.disk.partial_snapshot.take_if(|partial| partial.snapshot == snapshot);
            }
            Output::RestoreSnapshot { snapshot, resets_log } => {
                self.install_snapshot(snapshot, resets_log)
            }
            Output::Compact { max_index, preferred_index } => {
                self.file_work.compactions.push_back((max_index, preferred_index));
            }
            Output::RetainSnapshots(retained) => {
                self.disk.snapshots.retain(|snapshot| retained.contains(&snapshot.id));
            }
            _ => {}
        }
    }

    /// Takes a snapshot of the applied state. Returns `None` if nothing was applied since the last
    /// snapshot, or if the last applied entry isn't durable in the log yet.
    pub fn take_snapshot(&mut self) -> Option<SnapshotId> {
        let last = self.state_machine.last_applied;
        let is_covered = self.disk.snapshots.first().is_some_and(|newest| newest.id.last >= last);
        if is_covered || last.index > self.raft().durable_index() || last == LogId::ORIGIN {
            return None;
        }
        let configuration = self.raft().configuration_as_of(last.index);
        let (index, configuration) =
            configuration.expect("the core retains the applied configuration");
        let snapshot = ScriptSnapshot::new(&self.state_machine, (index, configuration.clone()));
        let id = snapshot.id;
        self.disk.add_snapshot(snapshot);
        self.handle(Input::SnapshotSaved(id));
        Some(id)
    }

    /// Completes the oldest pending chunk read. With `should_fail`, the read fails as if the file were
    /// corrupt.
    pub fn read_chunk(&mut self, should_fail: bool) {
        let Some(read) = self.file_work.chunk_reads.pop_front() else { return };
        let PendingChunkRead { peer, ticket, snapshot, offset, max_bytes } = read;
        let stored = self.disk.snapshots.iter().find(|candidate| candidate.id == snapshot);
        let Some(file) = stored.filter(|_| !should_fail) else {
            return self.handle(Input::ChunkReadFailed { peer, ticket });
        };
        let chunk = file.chunk(offset, max_bytes);
        let length = chunk.bytes.len() as u64;
        self.file_work.last_read_chunks.insert(peer, chunk);
        self.handle(Input::ChunkRead { peer, ticket, bytes: length });
    }

    /// Stores the oldest chunk that has arrived.
    pub fn store_chunk(&mut self) {
        let Some(InstallSnapshot { snapshot, offset, bytes }) =
            self.file_work.chunks_to_store.pop_front()
        else {
            return;
        };
        let empty = PartialSnapshot { snapshot, bytes: Vec::new() };
        let partial =
            self.disk.partial_snapshot.take().filter(|partial| partial.snapshot == snapshot);
        let mut partial = partial.unwrap_or(empty);
        assert!(offset as usize <= partial.bytes.len(), "gap in the received snapshot");
        partial.bytes.truncate(offset as usize);
        partial.bytes.extend_from_slice(&bytes);
        let stored_bytes = partial.bytes.len() as u64;
        self.disk.partial_snapshot = Some(partial);
        self.handle(Input::ChunkStored { snapshot, stored_bytes });
    }

    /// Verifies a received file and adds it to the stored snapshots. `corrupt_offset` simulates
    /// corruption from that offset on.
    pub fn load_snapshot(&mut self, corrupt_offset: Option<u64>) {
        let Some(snapshot) = self.file_work.snapshot_to_load.take() else { return };
        let mut partial = self.disk.partial_snapshot.take().expect("the whole snapshot was stored");
        assert_eq!(partial.snapshot, snapshot);
        match ScriptSnapshot::decode(snapshot, &partial.bytes).filter(|_| corrupt_offset.is_none())
        {
            Some(file) => self.accept_snapshot(file),
            None => {
                let stored_bytes = corrupt_offset.unwrap_or(0);
                partial.bytes.truncate(stored_bytes as usize);
                self.disk.partial_snapshot = Some(partial);
                self.handle(Input::SnapshotLoadFailed { snapshot, stored_bytes });
            }
        }
    }

    /// Accepts the received file whatever it contains, as if its sender had lied about it.
    pub fn load_snapshot_unchecked(&mut self, configuration: (Index, Configuration)) {
        let Some(snapshot) = self.file_work.snapshot_to_load.take() else { return };
        let partial = self.disk.partial_snapshot.take().expect("the whole snapshot was stored");
        let (state_machine, bytes) = (RecordingMachine::new(snapshot.last), partial.bytes.into());
        self.accept_snapshot(ScriptSnapshot { id: snapshot, configuration, state_machine, bytes });
    }

    fn accept_snapshot(&mut self, file: ScriptSnapshot) {
        self.file_work.loaded_snapshot = Some(file.clone());
        self.disk.add_snapshot(file.clone());
        let ScriptSnapshot { id: snapshot, configuration, state_machine, .. } = file;
        self.handle(Input::SnapshotLoaded {
            snapshot,
            configuration,
            log_time: state_machine.time,
        });
    }

    /// Completes one pending operation of each kind.
    pub(super) fn complete_file_work(&mut self) {
        self.read_chunk(false);
        self.store_chunk();
        self.load_snapshot(None);
    }

    /// Replaces the state machine's state with the loaded snapshot, which must be newer.
    pub(crate) fn install_snapshot(&mut self, snapshot: SnapshotId, resets_log: bool) {
        let loaded = self.file_work.loaded_snapshot.take().expect("the snapshot was loaded");
        assert_eq!(loaded.id, snapshot);
        assert!(
            loaded.state_machine.last_applied.index > self.state_machine.last_applied.index,
            "the snapshot isn't newer than the applied state"
        );
        self.state_machine = loaded.state_machine;
        if resets_log {
            self.entries.clear();
            self.base = snapshot.last;
            self.released_through = snapshot.last.index;
        }
    }

    /// Completes the oldest compaction request. Removes the entries up to `target_index`, or by
    /// default those that no other member needs, but never more than the request allows.
    pub fn compact(&mut self, target_index: Option<Index>) {
        let Some((max_index, preferred_index)) = self.file_work.compactions.pop_front() else {
            return;
        };
        let base = target_index.unwrap_or(preferred_index).min(max_index);
        let old_base = self.disk.base.index.0;
        if base.0 > old_base && self.disk.last_id().index >= base {
            let count = (base.0 - old_base) as usize;
            self.disk.base = self.disk.entries[count - 1].header.id;
            self.disk.entries.drain(..count);
        }
        // Mirror the compaction in the process's view of the log. `base` is the entry before the
        // first one, and entries up to `released_through` count as evicted from memory.
        let base = self.disk.base;
        if base.index > self.base.index {
            let count = (base.index.0 - self.base.index.0) as usize;
            assert_eq!(self.entries[count - 1].header.id, base);
            self.entries.drain(..count);
            self.base = base;
            self.released_through = self.released_through.max(base.index);
        }
        self.last_read_ranges.retain(|_, range: &mut IndexRange| range.first > base.index);
        self.handle(Input::Compacted { base });
    }
}
