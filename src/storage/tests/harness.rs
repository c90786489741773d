//! Test helpers for setting up a data directory on a simulated disk and submitting work to it.

use super::*;

pub(super) fn data_dir() -> PathBuf {
    PathBuf::from("/data/1")
}

pub(super) fn node_id(id: u16) -> NodeId {
    NodeId::new(id).unwrap()
}

pub(super) fn options() -> OpenOptions {
    OpenOptions {
        node: node_id(1),
        incarnation: Incarnation(0xabcd),
        seed: 77,
        segment_bytes: 16_384,
        sync: SyncMode::Always,
        maps_all_appends: false,
        min_free_bytes: 0,
    }
}

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), Index(index))
}

pub(super) fn configuration(address: &str) -> Configuration {
    Configuration::new(vec![MemberInfo {
        id: node_id(1),
        incarnation: Some(Incarnation(0xabcd)),
        standing: MemberRole::Voter,
        address: address.to_owned(),
    }])
}

pub(super) fn bootstrap_entry(cluster: u128) -> BootstrapEntry {
    bootstrap_entry_with(cluster, None)
}

/// The bootstrap entry of a cluster, optionally restored from the given snapshot.
pub(super) fn bootstrap_entry_with(cluster: u128, restored: Option<SnapshotId>) -> BootstrapEntry {
    let bootstrap = Bootstrap {
        cluster: ClusterId(cluster),
        epoch: Epoch(0),
        founder: node_id(1),
        name: "test".to_owned(),
        configuration: configuration("127.0.0.1:3111"),
        settings: vec![9; 20],
        restored,
    };
    BootstrapEntry::make(bootstrap, LogTime(1000))
}

/// A batch of `count` commands in `term`, starting at index `first`. Their payloads are distinct.
pub(super) fn commands(term: u64, first: u64, count: u64, payload_bytes: usize) -> Batch {
    let mut builder = BatchBuilder::default();
    for index in first..first + count {
        let payload: Vec<u8> = (0..payload_bytes)
            .map(|offset| (offset as u64 * 7 + index + term * 31) as u8)
            .collect();
        let (kind, time) = (EntryKind::COMMAND, LogTime(1000 + index));
        builder.push(EntryHeader { kind, id: log_id(term, index), time }, &payload);
    }
    builder.take().unwrap()
}

/// A configuration entry with a single voter at `address`.
pub(super) fn configuration_entry(id: LogId, time: LogTime, address: &str) -> Batch {
    let mut payload = Vec::new();
    configuration(address).encode(&mut payload);
    let mut builder = BatchBuilder::default();
    builder.push(EntryHeader { kind: EntryKind::CONFIGURATION, id, time }, &payload);
    builder.take().unwrap()
}

pub(super) fn encoded_entries(batch: &Batch) -> Vec<Vec<u8>> {
    batch.iter().map(|entry| entry.bytes().to_vec()).collect()
}

/// The hard state of a node that hasn't voted in this term.
pub(super) fn hard_state_in_term(term: u64) -> HardState {
    HardState { term: Term(term), ..HardState::default() }
}

pub(super) fn vote(term: u64, candidate: u16) -> HardState {
    let member = Member { id: node_id(candidate), incarnation: Incarnation(u128::from(candidate)) };
    HardState { vote: Some(member), ..hard_state_in_term(term) }
}

pub(super) fn open<D: Disk>(
    disk: &D,
    options: OpenOptions,
) -> Result<OpenOutcome<D>, StorageError> {
    StorageDirectory::open(disk.clone(), &data_dir(), options, &mut new_sink)
}

/// Opens the directory of a node that isn't part of a cluster yet.
pub(super) fn open_empty<D: Disk>(
    disk: &D,
    options: OpenOptions,
) -> Result<EmptyDirectory<D>, StorageError> {
    match open(disk, options)? {
        OpenOutcome::Empty(empty) => Ok(*empty),
        OpenOutcome::Recovered(_) => panic!("the directory has a log"),
    }
}

/// Opens the directory of a node that is part of a cluster.
pub(super) fn start<D: Disk>(disk: &D) -> Result<RecoveredStorage<D>, StorageError> {
    start_with(disk, options())
}

pub(super) fn start_with<D: Disk>(
    disk: &D,
    options: OpenOptions,
) -> Result<RecoveredStorage<D>, StorageError> {
    match open(disk, options)? {
        OpenOutcome::Recovered(recovered) => Ok(*recovered),
        OpenOutcome::Empty(_) => panic!("the directory has no log"),
    }
}

/// A new directory whose log has the bootstrap entry.
pub(super) fn bootstrap_node<D: Disk>(disk: &D, options: OpenOptions) -> RecoveredStorage<D> {
    open_empty(disk, options).unwrap().bootstrap(&bootstrap_entry(5)).unwrap()
}

/// A freshly bootstrapped node on a new disk.
pub(super) fn new_node() -> (FaultyDisk, RecoveredStorage<FaultyDisk>) {
    let disk = FaultyDisk::new();
    let node = bootstrap_node(&disk, options());
    (disk, node)
}

/// A new node with one block of `count` commands in term 1 after the bootstrap entry.
pub(super) fn node_with_commands(
    count: u64,
    payload_bytes: usize,
) -> (FaultyDisk, RecoveredStorage<FaultyDisk>) {
    let (disk, mut node) = new_node();
    append(&mut node.writer, log_id(0, 1), commands(1, 2, count, payload_bytes));
    (disk, node)
}

/// Like `node_with_commands`, but with several blocks of `count` commands each.
pub(super) fn node_with_blocks(
    block_count: u64,
    count: u64,
    payload_bytes: usize,
) -> (FaultyDisk, RecoveredStorage<FaultyDisk>) {
    let (disk, mut node) = node_with_commands(count, payload_bytes);
    for last in (1..block_count).map(|block| 1 + block * count) {
        append(&mut node.writer, log_id(1, last), commands(1, last + 1, count, payload_bytes));
    }
    (disk, node)
}

/// A log in term 1 with the entries 12 to 40, and snapshots up to indexes 19 and 25. Also returns
/// all 40 entries.
pub(super) fn compacted_disk() -> (FaultyDisk, Vec<Vec<u8>>) {
    let (disk, mut node) = node_with_commands(10, 1000);
    append(&mut node.writer, log_id(1, 11), commands(1, 12, 9, 1000));
    append(&mut node.writer, log_id(1, 20), commands(1, 21, 10, 1000));
    append(&mut node.writer, log_id(1, 30), commands(1, 31, 10, 1000));
    let log = read_entries(&mut node.file_worker, 1, Index(40));
    for last in [log_id(1, 19), log_id(1, 25)] {
        build_snapshot(&mut node.file_worker, last, 10).unwrap();
    }
    let (through, retain_after) = (Index(19), Index(19));
    node.file_worker
        .perform(FileWork::Compact { through, retain_after, max_bytes: u64::MAX, reuse_bytes: 0 })
        .unwrap();
    (disk.after_process_exit(), log)
}

/// Asserts that startup fails because of corruption, and returns the corruption.
pub(super) fn expect_corruption(disk: &FaultyDisk) -> Corruption {
    match start(disk) {
        Err(StorageError::Corrupt(corruption)) => *corruption,
        other => panic!("{other:?}"),
    }
}

pub(super) fn inspect(disk: &FaultyDisk) -> Inspector<FaultyDisk> {
    Inspector::open(disk.clone(), &data_dir()).unwrap()
}

/// Recomputes the checksum of a page or block header, which is stored at `crc_offset`.
pub(super) fn fix_checksum(bytes: &mut [u8], crc_offset: usize) {
    let crc = crc32fast::hash(&[&bytes[..crc_offset], &bytes[crc_offset + 4..]].concat());
    bytes[crc_offset..crc_offset + 4].copy_from_slice(&crc.to_le_bytes());
}

pub(super) fn write_work(
    hard_state: Option<HardState>,
    prev: LogId,
    batches: Vec<Batch>,
) -> LogWork {
    LogWork::Write { seq: WriteSeq(1), hard_state, prev, batches }
}

/// Work that writes only the hard state. `last` is the last entry of the log.
pub(super) fn hard_state_work(hard_state: HardState, last: LogId) -> LogWork {
    write_work(Some(hard_state), last, Vec::new())
}

/// Work that removes the segments containing only entries up to `through`.
pub(super) fn compact_work(through: u64) -> FileWork {
    compact_for_reuse(through, 0)
}

/// Like `compact_work`, but keeps up to `reuse_bytes` of the segments for reuse.
pub(super) fn compact_for_reuse(through: u64, reuse_bytes: u64) -> FileWork {
    let (through, retain_after) = (Index(through), Index(u64::MAX));
    FileWork::Compact { through, retain_after, max_bytes: 0, reuse_bytes }
}

/// Prepares the spare segments, and returns the number of steps that it took.
pub(super) fn prepare_spares<D: Disk>(file_worker: &mut FileWorker<D>) -> usize {
    let mut steps = 1;
    while let FileReport::SparesPending = file_worker.perform(FileWork::PrepareSpares).unwrap() {
        steps += 1;
    }
    steps
}

/// Appends a batch after `prev`. If the batch is in a later term, also persists that term.
pub(super) fn append<D: Disk>(writer: &mut LogWriter<D>, prev: LogId, batch: Batch) {
    let term = batch.last().term;
    let hard_state = (term > prev.term).then_some(hard_state_in_term(term.0));
    let report = writer.perform(write_work(hard_state, prev, vec![batch])).unwrap();
    assert!(matches!(report.outcome, LogOutcome::Written { .. }));
}

/// Appends a batch without changing the term or vote.
pub(super) fn append_in_term<D: Disk>(writer: &mut LogWriter<D>, prev: LogId, batch: Batch) {
    let report = writer.perform(write_work(None, prev, vec![batch])).unwrap();
    assert!(matches!(report.outcome, LogOutcome::Written { .. }));
}

/// Reads the encoded entries `first..=last` through the file worker.
pub(super) fn read_entries<D: Disk>(
    file_worker: &mut FileWorker<D>,
    first: u64,
    last: Index,
) -> Vec<Vec<u8>> {
    let mut entries = Vec::new();
    let mut next = Index(first);
    while next <= last {
        let work = FileWork::ReadEntries { request_id: 4, first: next, last, max_bytes: 700 };
        match file_worker.perform(work).unwrap() {
            FileReport::Entries { request_id: 4, batch } => {
                assert_eq!(batch.first().index, next);
                entries.extend(encoded_entries(&batch));
                next = batch.last().index + 1;
            }
            other => panic!("{other:?} for {next} of {last}"),
        }
    }
    entries
}

/// Reads all entries of a recovered log.
pub(super) fn read_log<D: Disk>(node: &mut RecoveredStorage<D>) -> Vec<Vec<u8>> {
    let (base, last) = (node.initial_state.base.index, node.initial_state.last);
    let entries = read_entries(&mut node.file_worker, base.0 + 1, last);
    assert_eq!(entries.len() as u64, last.0 - base.0);
    entries
}

pub(super) fn entry_id(bytes: &[u8]) -> LogId {
    EntryRef::read(bytes).unwrap().id()
}
