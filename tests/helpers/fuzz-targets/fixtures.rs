//! Valid data directories in various states, which fuzz inputs then corrupt.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use raft_model::{
    Batch, BatchBuilder, Bootstrap, BootstrapEntry, ClusterId, Configuration, EntryHeader,
    EntryKind, Epoch, HardState, Incarnation, Index, LogId, LogTime, MAX_CHUNK_BYTES, Member,
    MemberRole, SnapshotId, Term, WriteSeq,
};
use raft_state::kv::{Command, Machine, Operation, SessionHeader, SessionId, Settings};
use raft_storage::{
    FileReport, FileWork, LogWork, MemoryDisk, OpenOutcome, RecoveredStorage, SnapshotHeader,
};

use super::directory::{FileMap, MachineSink, node_id, open_storage, read_files};

/// A data directory, and what recovery may and must find in it.
#[derive(Debug)]
pub(crate) struct DirectoryFixture {
    pub(crate) name: &'static str,
    pub(crate) files: FileMap,
    /// All entries that were ever written.
    pub(crate) written_entries: BTreeSet<Vec<u8>>,
    /// The entries that the log must contain as long as the rest of the directory is intact. They
    /// precede the durable floor, and nothing after the floor replaces them.
    pub(crate) durable_entries: Vec<Vec<u8>>,
}

/// Returns all fixtures. They are deterministic.
pub(crate) fn fixtures() -> &'static [DirectoryFixture] {
    static FIXTURES: OnceLock<Vec<DirectoryFixture>> = OnceLock::new();
    FIXTURES.get_or_init(|| {
        vec![
            empty_directory(),
            crashed_directory(),
            stopped_directory(),
            compacted_directory(),
            directory_with_installed_snapshot(),
        ]
    })
}

/// Returns the name and contents of a valid snapshot file.
pub(crate) fn snapshot_fixture() -> &'static (String, Vec<u8>) {
    static SNAPSHOT: OnceLock<(String, Vec<u8>)> = OnceLock::new();
    SNAPSHOT.get_or_init(|| {
        let mut builder = FixtureBuilder::new();
        builder.append_commands(2, 5);
        // Large enough for the snapshot to have two chunks.
        builder.append_commands(1, 66_000);
        builder.take_snapshot();
        let files = read_files(&builder.disk);
        files.into_iter().find(|(name, _)| name.ends_with(".snap")).expect("a snapshot was taken")
    })
}

pub(crate) fn member(id: u16) -> Member {
    Member { id: node_id(id), incarnation: Incarnation(0xabcc + u128::from(id)) }
}

pub(crate) fn configuration() -> Configuration {
    let member_info = |id: u16, role| raft_model::MemberInfo {
        id: node_id(id),
        incarnation: Some(member(id).incarnation),
        standing: role,
        address: format!("10.0.0.{id}:3111"),
    };
    Configuration::new(vec![member_info(1, MemberRole::Voter), member_info(2, MemberRole::Learner)])
}

pub(crate) fn bootstrap_entry() -> BootstrapEntry {
    let bootstrap = Bootstrap {
        cluster: ClusterId(5),
        epoch: Epoch(0),
        founder: node_id(1),
        name: "fuzz".to_owned(),
        configuration: configuration(),
        settings: Settings::default().encode(),
        restored: None,
    };
    BootstrapEntry::make(bootstrap, LogTime(1000))
}

/// Builds a fixture by driving the storage layer as a running node would.
struct FixtureBuilder {
    disk: MemoryDisk,
    storage: RecoveredStorage<MemoryDisk>,
    /// One batch per log block, which holds the entries of one write.
    log: Vec<Batch>,
    written_entries: BTreeSet<Vec<u8>>,
    term: Term,
}

impl FixtureBuilder {
    fn new() -> FixtureBuilder {
        let disk = MemoryDisk::default();
        let Ok(OpenOutcome::Empty(empty_dir)) = open_storage(&disk) else {
            panic!("expected an empty directory")
        };
        let storage = empty_dir.bootstrap(&bootstrap_entry()).expect("in-memory I/O can't fail");
        let (log, written_entries) = (Vec::new(), BTreeSet::new());
        let mut builder = FixtureBuilder { disk, storage, log, written_entries, term: Term(0) };
        builder.record_batch(bootstrap_entry().batch().clone());
        builder.vote(1);
        builder
    }

    fn restart(self) -> FixtureBuilder {
        let FixtureBuilder { disk, storage, log, written_entries, term } = self;
        drop(storage);
        let Ok(OpenOutcome::Recovered(storage)) = open_storage(&disk) else {
            panic!("expected a bootstrapped directory")
        };
        FixtureBuilder { disk, storage: *storage, log, written_entries, term }
    }

    fn last_log_id(&self) -> LogId {
        self.log.last().map_or(LogId::ORIGIN, Batch::last)
    }

    fn record_batch(&mut self, batch: Batch) {
        self.written_entries.extend(batch.iter().map(|entry| entry.bytes().to_vec()));
        self.log.push(batch);
    }

    fn perform(&mut self, work: LogWork) {
        self.storage.writer.perform(work).expect("in-memory I/O can't fail");
    }

    fn write(&mut self, hard_state: Option<HardState>, batches: Vec<Batch>) {
        let prev = self.last_log_id();
        self.perform(LogWork::Write { seq: WriteSeq(1), hard_state, prev, batches });
    }

    fn vote(&mut self, term: u64) {
        self.term = Term(term);
        self.write(
            Some(HardState { term: self.term, vote: Some(member(2)), ..HardState::default() }),
            Vec::new(),
        );
    }

    /// Writes one log block of `count` commands with values of `value_len` bytes.
    fn append_commands(&mut self, count: u64, value_len: usize) {
        let batch = command_batch(self.last_log_id(), self.term, count, value_len);
        self.write(None, vec![batch.clone()]);
        self.record_batch(batch);
    }

    /// Replaces the last block with a block of a new term.
    fn replace_last_block(&mut self) {
        self.log.pop();
        self.term = Term(self.term.0 + 1);
        let batch = command_batch(self.last_log_id(), self.term, 1, 3);
        let hard_state = HardState { term: self.term, vote: None, ..HardState::default() };
        self.write(Some(hard_state), vec![batch.clone()]);
        self.record_batch(batch);
    }

    /// Returns the snapshot header and the state machine as of the last entry.
    fn snapshot_state(&self) -> (SnapshotHeader, Machine) {
        let (mut machine, mut responses) = (Machine::new(), BytesMut::new());
        for entry in self.log.iter().flat_map(Batch::iter) {
            machine.apply(entry, &mut responses).expect("the fixture's entries are valid");
        }
        let header = SnapshotHeader {
            cluster: ClusterId(5),
            epoch: Epoch(0),
            last: machine.applied(),
            time: machine.log_time(),
            configuration: (Index(1), configuration()),
            founding: bootstrap_entry(),
        };
        (header, machine)
    }

    /// Takes a snapshot up to the last entry.
    fn take_snapshot(&mut self) -> SnapshotId {
        let (header, machine) = self.snapshot_state();
        let source = Box::new(machine.image());
        let mut work = FileWork::StartSnapshot { header, source };
        loop {
            match self.storage.file_worker.perform(work).expect("in-memory I/O can't fail") {
                FileReport::SnapshotSaved { snapshot } => return snapshot,
                _ => work = FileWork::ContinueSnapshot { budget: 1 << 20 },
            }
        }
    }

    /// Reads a snapshot in chunks, as for a transfer to a peer.
    fn read_chunks(&mut self, snapshot: SnapshotId) -> Vec<Bytes> {
        let mut chunks = Vec::new();
        let mut offset = 0;
        while offset < snapshot.bytes {
            let max_bytes = MAX_CHUNK_BYTES;
            let work = FileWork::ReadChunk { request_id: 0, snapshot, offset, max_bytes };
            let report = self.storage.file_worker.perform(work);
            let Ok(FileReport::Chunk { bytes, .. }) = report else { panic!("{report:?}") };
            offset += bytes.len() as u64;
            chunks.push(bytes);
        }
        chunks
    }

    /// Stores the leading chunks of a snapshot, and loads the snapshot if it is complete.
    fn receive_chunks(&mut self, snapshot: SnapshotId, chunks: &[Bytes]) {
        let mut offset = 0;
        for chunk in chunks {
            let work = FileWork::StoreChunk { snapshot, offset, bytes: chunk.clone() };
            self.storage.file_worker.perform(work).expect("in-memory I/O can't fail");
            offset += chunk.len() as u64;
        }
        if offset < snapshot.bytes {
            return;
        }
        let mut work = FileWork::LoadReceived { snapshot, sink: MachineSink::boxed() };
        loop {
            match self.storage.file_worker.perform(work).expect("in-memory I/O can't fail") {
                FileReport::ReceivedLoaded { .. } => return,
                _ => work = FileWork::ContinueLoad { budget: 1 << 20 },
            }
        }
    }

    /// Captures the directory. All log blocks except the last `losable_block_count` must survive
    /// recovery.
    fn finish(self, name: &'static str, losable_block_count: usize) -> DirectoryFixture {
        let FixtureBuilder { disk, storage, log, written_entries, .. } = self;
        drop(storage);
        let durable_entries = log[..log.len() - losable_block_count].iter().flat_map(Batch::iter);
        let durable_entries = durable_entries.map(|entry| entry.bytes().to_vec()).collect();
        DirectoryFixture { name, files: read_files(&disk), written_entries, durable_entries }
    }
}

/// Builds `count` entries after `last`. Entry 2 opens a session, and the later entries put and
/// delete keys in it.
fn command_batch(last: LogId, term: Term, count: u64, value_len: usize) -> Batch {
    let mut builder = BatchBuilder::default();
    for index in last.index.0 + 1..=last.index.0 + count {
        let (key, value) = (format!("key {}", index % 7), vec![index as u8; value_len]);
        let id = SessionId { name: b"session", opened_at: LogTime(1000) };
        let session = SessionHeader { id, number: index, lowest: index.saturating_sub(2).max(1) };
        let operation = match index % 5 {
            4 => Operation::Delete { key: key.as_bytes() },
            _ => Operation::Put { key: key.as_bytes(), value: &value },
        };
        let command = match index {
            2 => Command::OpenSession { id, timeout: None },
            _ => Command::Change { session: Some(session), operation },
        };
        let mut payload = Vec::new();
        command.encode(&mut payload);
        let id = LogId::new(term, Index(index));
        let (kind, time) = (EntryKind::COMMAND, LogTime(1000 + index));
        builder.push(EntryHeader { kind, id, time }, &payload);
    }
    builder.take().expect("the batch isn't empty")
}

/// The directory of a node that doesn't belong to a cluster yet.
fn empty_directory() -> DirectoryFixture {
    let disk = MemoryDisk::default();
    drop(open_storage(&disk));
    let (written_entries, durable_entries) = (BTreeSet::new(), Vec::new());
    DirectoryFixture {
        name: "unformed",
        files: read_files(&disk),
        written_entries,
        durable_entries,
    }
}

/// Several segments, a replaced log suffix, and no clean shutdown.
fn crashed_directory() -> DirectoryFixture {
    let mut builder = FixtureBuilder::new();
    builder.append_commands(3, 10);
    // A mark is an empty block that records how much of the log is durable.
    builder.perform(LogWork::Mark);
    builder.append_commands(1, 1500);
    builder.append_commands(4, 400);
    builder.append_commands(2, 20);
    builder.replace_last_block();
    builder.append_commands(1, 1900);
    builder.append_commands(1, 1200);
    builder.append_commands(2, 30);
    builder.perform(LogWork::Mark);
    builder.append_commands(1, 5);
    builder.finish("running", 3)
}

/// Stopped cleanly, started, and stopped again.
fn stopped_directory() -> DirectoryFixture {
    let mut builder = FixtureBuilder::new();
    builder.append_commands(2, 100);
    builder.vote(3);
    builder.append_commands(3, 700);
    builder.append_commands(1, 2000);
    builder.perform(LogWork::Stop);
    builder = builder.restart();
    builder.append_commands(2, 40);
    builder.append_commands(1, 40);
    builder.perform(LogWork::Stop);
    builder.finish("stopped", 0)
}

/// Two snapshots, and a log that is compacted up to the older one.
fn compacted_directory() -> DirectoryFixture {
    let mut builder = FixtureBuilder::new();
    builder.append_commands(3, 900);
    builder.append_commands(3, 900);
    builder.take_snapshot();
    let through = builder.last_log_id().index;
    builder.append_commands(3, 900);
    builder.take_snapshot();
    builder.append_commands(3, 100);
    let work = FileWork::Compact { through, retain_after: through, max_bytes: 0, reuse_bytes: 0 };
    builder.storage.file_worker.perform(work).expect("in-memory I/O can't fail");
    builder.perform(LogWork::Stop);
    builder.finish("compacted", 0)
}

/// The log starts after an installed snapshot, and a second snapshot is partly received.
fn directory_with_installed_snapshot() -> DirectoryFixture {
    let mut leader = FixtureBuilder::new();
    leader.append_commands(3, 50);
    leader.append_commands(2, 60);
    let (first_snapshot, log) = (leader.take_snapshot(), leader.log.clone());
    let first_chunks = leader.read_chunks(first_snapshot);
    leader.append_commands(2, 33_000);
    let second_snapshot = leader.take_snapshot();
    let second_chunks = leader.read_chunks(second_snapshot);
    let mut builder = FixtureBuilder::new();
    builder.append_commands(1, 30);
    builder.receive_chunks(first_snapshot, &first_chunks);
    builder.perform(LogWork::Reset {
        seq: WriteSeq(2),
        hard_state: None,
        base: first_snapshot.last,
    });
    builder.log = log;
    builder.append_commands(2, 70);
    builder.receive_chunks(second_snapshot, &second_chunks[..second_chunks.len() - 1]);
    builder.perform(LogWork::Stop);
    builder.finish("installed", 0)
}
