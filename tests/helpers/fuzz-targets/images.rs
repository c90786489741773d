//! Directories as nodes leave them. Inputs damage them.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use raft_model::{
    Batch, BatchBuilder, Bootstrap, BootstrapEntry, ClusterId, Configuration, EntryHeader,
    EntryKind, Epoch, HardState, Incarnation, Index, LogId, LogTime, MAX_CHUNK_BYTES, Member,
    MemberRole, SnapshotId, Term, WriteSeq,
};
use raft_state::kv::{Command, Machine, Operation, SessionId, SessionPart, Settings};
use raft_storage::{FileReport, FileWork, LogWork, MemoryDisk, Opened, Recovered, SnapshotHead};

use super::directory::{Files, Store, files_of, node, open};

/// A directory, and what is known about it.
#[derive(Debug)]
pub(crate) struct Image {
    pub(crate) name: &'static str,
    pub(crate) files: Files,
    /// All entries that were ever written.
    pub(crate) written: BTreeSet<Vec<u8>>,
    /// The entries that the log must contain while the rest of the directory is intact: the floor
    /// comes after them, and nothing after the floor replaces them.
    pub(crate) sure: Vec<Vec<u8>>,
}

/// All directories. They are always the same.
pub(crate) fn images() -> &'static [Image] {
    static IMAGES: OnceLock<Vec<Image>> = OnceLock::new();
    IMAGES.get_or_init(|| vec![unformed(), running(), stopped(), compacted(), installed()])
}

/// A node's snapshot: the name of the file, and its content.
pub(crate) fn snapshot() -> &'static (String, Vec<u8>) {
    static SNAPSHOT: OnceLock<(String, Vec<u8>)> = OnceLock::new();
    SNAPSHOT.get_or_init(|| {
        let mut running = RunningNode::begin();
        running.put(2, 5);
        running.put(1, 66_000);
        running.snapshot();
        let files = files_of(&running.disk);
        files.into_iter().find(|(name, _)| name.ends_with(".snap")).expect("one was made")
    })
}

pub(crate) fn member(number: u16) -> Member {
    Member { id: node(number), incarnation: Incarnation(0xabcc + u128::from(number)) }
}

pub(crate) fn configuration() -> Configuration {
    let info = |number: u16, standing| raft_model::MemberInfo {
        id: node(number),
        incarnation: Some(member(number).incarnation),
        standing,
        address: format!("10.0.0.{number}:3111"),
    };
    Configuration::new(vec![info(1, MemberRole::Voter), info(2, MemberRole::Learner)])
}

pub(crate) fn bootstrap() -> BootstrapEntry {
    let bootstrap = Bootstrap {
        cluster: ClusterId(5),
        epoch: Epoch(0),
        founder: node(1),
        name: "fuzz".to_owned(),
        configuration: configuration(),
        settings: Settings::default().encode(),
        restored: None,
    };
    BootstrapEntry::make(bootstrap, LogTime(1000))
}

/// A running node.
struct RunningNode {
    disk: MemoryDisk,
    node: Recovered<MemoryDisk>,
    log: Vec<Batch>,
    written: BTreeSet<Vec<u8>>,
    term: Term,
}

impl RunningNode {
    fn begin() -> RunningNode {
        let disk = MemoryDisk::default();
        let Ok(Opened::Unformed(unformed)) = open(&disk) else { panic!("there is no log") };
        let node = unformed.bootstrap(&bootstrap()).expect("memory takes a log");
        let (log, written) = (Vec::new(), BTreeSet::new());
        let mut running = RunningNode { disk, node, log, written, term: Term(0) };
        running.note(bootstrap().batch().clone());
        running.vote(1);
        running
    }

    fn restart(self) -> RunningNode {
        let RunningNode { disk, node, log, written, term } = self;
        drop(node);
        let Ok(Opened::Formed(node)) = open(&disk) else { panic!("there is a log") };
        RunningNode { disk, node: *node, log, written, term }
    }

    fn last(&self) -> LogId {
        self.log.last().map_or(LogId::ORIGIN, Batch::last)
    }

    fn note(&mut self, batch: Batch) {
        self.written.extend(batch.iter().map(|entry| entry.bytes().to_vec()));
        self.log.push(batch);
    }

    fn perform(&mut self, work: LogWork) {
        self.node.writer.perform(work).expect("nothing in memory fails");
    }

    fn write(&mut self, hard_state: Option<HardState>, batches: Vec<Batch>) {
        let keep = self.last();
        self.perform(LogWork::Write { seq: WriteSeq(1), hard_state, keep, batches });
    }

    fn vote(&mut self, term: u64) {
        self.term = Term(term);
        self.write(
            Some(HardState { term: self.term, vote: Some(member(2)), ..HardState::default() }),
            Vec::new(),
        );
    }

    /// Writes a block of commands with values of this size.
    fn put(&mut self, count: u64, bytes: usize) {
        let batch = commands(self.last(), self.term, count, bytes);
        self.write(None, vec![batch.clone()]);
        self.note(batch);
    }

    /// Replaces the last block by one of a new term.
    fn replace_last(&mut self) {
        self.log.pop();
        self.term = Term(self.term.0 + 1);
        let batch = commands(self.last(), self.term, 1, 3);
        let hard_state = HardState { term: self.term, vote: None, ..HardState::default() };
        self.write(Some(hard_state), vec![batch.clone()]);
        self.note(batch);
    }

    /// The head of a snapshot up to the last entry, and the state.
    fn state(&self) -> (SnapshotHead, Machine) {
        let (mut machine, mut answers) = (Machine::new(), BytesMut::new());
        for entry in self.log.iter().flat_map(Batch::iter) {
            machine.apply(entry, &mut answers).expect("its own entries are good");
        }
        let head = SnapshotHead {
            cluster: ClusterId(5),
            epoch: Epoch(0),
            last: machine.applied(),
            time: machine.log_time(),
            configuration: (Index(1), configuration()),
            founding: bootstrap(),
        };
        (head, machine)
    }

    /// Takes a snapshot up to the last entry.
    fn snapshot(&mut self) -> SnapshotId {
        let (head, machine) = self.state();
        let source = Box::new(machine.image());
        let mut work = FileWork::BeginSnapshot { head, source };
        loop {
            match self.node.files.perform(work).expect("nothing in memory fails") {
                FileReport::SnapshotSaved { snapshot } => return snapshot,
                _ => work = FileWork::ContinueSnapshot { budget: 1 << 20 },
            }
        }
    }

    /// Reads a snapshot as a peer does.
    fn chunks(&mut self, snapshot: SnapshotId) -> Vec<Bytes> {
        let mut chunks = Vec::new();
        let mut offset = 0;
        while offset < snapshot.bytes {
            let max_bytes = MAX_CHUNK_BYTES;
            let work = FileWork::ReadChunk { ticket: 0, snapshot, offset, max_bytes };
            let report = self.node.files.perform(work);
            let Ok(FileReport::Chunk { bytes, .. }) = report else { panic!("{report:?}") };
            offset += bytes.len() as u64;
            chunks.push(bytes);
        }
        chunks
    }

    /// Receives the first chunks of a snapshot, and loads it if they are complete.
    fn receive(&mut self, snapshot: SnapshotId, chunks: &[Bytes]) {
        let mut offset = 0;
        for chunk in chunks {
            let work = FileWork::StoreChunk { snapshot, offset, bytes: chunk.clone() };
            self.node.files.perform(work).expect("nothing in memory fails");
            offset += chunk.len() as u64;
        }
        if offset < snapshot.bytes {
            return;
        }
        let mut work = FileWork::LoadReceived { snapshot, sink: Store::sink() };
        loop {
            match self.node.files.perform(work).expect("nothing in memory fails") {
                FileReport::Received { .. } => return,
                _ => work = FileWork::ContinueLoad { budget: 1 << 20 },
            }
        }
    }

    /// The present directory. Of the log, all blocks except the last `unsure` ones must survive.
    fn image(self, name: &'static str, unsure: usize) -> Image {
        let RunningNode { disk, node, log, written, .. } = self;
        drop(node);
        let sure = log[..log.len() - unsure].iter().flat_map(Batch::iter);
        let sure = sure.map(|entry| entry.bytes().to_vec()).collect();
        Image { name, files: files_of(&disk), written, sure }
    }
}

/// Commands after `last`: puts in a session, which the first one opens, and a key that is created
/// and deleted.
fn commands(last: LogId, term: Term, count: u64, bytes: usize) -> Batch {
    let mut builder = BatchBuilder::default();
    for index in last.index.0 + 1..=last.index.0 + count {
        let (key, value) = (format!("key {}", index % 7), vec![index as u8; bytes]);
        let id = SessionId { name: b"session", opened_at: LogTime(1000) };
        let part = SessionPart { id, number: index, lowest: index.saturating_sub(2).max(1) };
        let operation = match index % 5 {
            4 => Operation::Delete { key: key.as_bytes() },
            _ => Operation::Put { key: key.as_bytes(), value: &value },
        };
        let command = match index {
            2 => Command::OpenSession { id, timeout: None },
            _ => Command::Change { session: Some(part), operation },
        };
        let mut payload = Vec::new();
        command.encode(&mut payload);
        let id = LogId::new(term, Index(index));
        let (kind, time) = (EntryKind::COMMAND, LogTime(1000 + index));
        builder.push(EntryHeader { kind, id, time }, &payload);
    }
    builder.take().expect("there is a command at least")
}

/// A node that doesn't belong to a cluster yet.
fn unformed() -> Image {
    let disk = MemoryDisk::default();
    drop(open(&disk));
    let (written, sure) = (BTreeSet::new(), Vec::new());
    Image { name: "unformed", files: files_of(&disk), written, sure }
}

/// Several segments, a replaced suffix, and an end without a clean stop.
fn running() -> Image {
    let mut running = RunningNode::begin();
    running.put(3, 10);
    running.perform(LogWork::Mark);
    running.put(1, 1500);
    running.put(4, 400);
    running.put(2, 20);
    running.replace_last();
    running.put(1, 1900);
    running.put(1, 1200);
    running.put(2, 30);
    running.perform(LogWork::Mark);
    running.put(1, 5);
    running.image("running", 3)
}

/// Stopped cleanly, started, and stopped again.
fn stopped() -> Image {
    let mut running = RunningNode::begin();
    running.put(2, 100);
    running.vote(3);
    running.put(3, 700);
    running.put(1, 2000);
    running.perform(LogWork::Stop);
    running = running.restart();
    running.put(2, 40);
    running.put(1, 40);
    running.perform(LogWork::Stop);
    running.image("stopped", 0)
}

/// Two snapshots, and a log without the entries up to the older one.
fn compacted() -> Image {
    let mut running = RunningNode::begin();
    running.put(3, 900);
    running.put(3, 900);
    running.snapshot();
    let through = running.last().index;
    running.put(3, 900);
    running.snapshot();
    running.put(3, 100);
    let work = FileWork::RemoveThrough { through, wanted: through, max_bytes: 0 };
    running.node.files.perform(work).expect("nothing in memory fails");
    running.perform(LogWork::Stop);
    running.image("compacted", 0)
}

/// A snapshot was received, and the log begins after it. Another one is being received.
fn installed() -> Image {
    let mut ahead = RunningNode::begin();
    ahead.put(3, 50);
    ahead.put(2, 60);
    let (first, log) = (ahead.snapshot(), ahead.log.clone());
    let first_chunks = ahead.chunks(first);
    ahead.put(2, 33_000);
    let second = ahead.snapshot();
    let second_chunks = ahead.chunks(second);
    let mut running = RunningNode::begin();
    running.put(1, 30);
    running.receive(first, &first_chunks);
    running.perform(LogWork::Reset { seq: WriteSeq(2), hard_state: None, base: first.last });
    running.log = log;
    running.put(2, 70);
    running.receive(second, &second_chunks[..second_chunks.len() - 1]);
    running.perform(LogWork::Stop);
    running.image("installed", 0)
}
