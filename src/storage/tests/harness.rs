//! A directory on a losable disk, and the work that tests give it.

use super::*;

pub(super) fn root() -> PathBuf {
    PathBuf::from("/data/1")
}

pub(super) fn node(number: u16) -> NodeId {
    NodeId::new(number).unwrap()
}

pub(super) fn options() -> OpenOptions {
    OpenOptions {
        node: node(1),
        incarnation: Incarnation(0xabcd),
        seed: 77,
        segment_bytes: 16_384,
        sync: SyncMode::Always,
        min_free_bytes: 0,
    }
}

pub(super) fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), Index(index))
}

pub(super) fn configuration(address: &str) -> Configuration {
    Configuration::new(vec![MemberInfo {
        id: node(1),
        incarnation: Some(Incarnation(0xabcd)),
        standing: MemberRole::Voter,
        address: address.to_owned(),
    }])
}

pub(super) fn bootstrap(cluster: u128) -> BootstrapEntry {
    bootstrap_that(cluster, None)
}

/// The bootstrap entry of a cluster that begins with the state of this snapshot.
pub(super) fn bootstrap_that(cluster: u128, restored: Option<SnapshotId>) -> BootstrapEntry {
    let bootstrap = Bootstrap {
        cluster: ClusterId(cluster),
        epoch: Epoch(0),
        founder: node(1),
        name: "test".to_owned(),
        configuration: configuration("127.0.0.1:3111"),
        settings: vec![9; 20],
        restored,
    };
    BootstrapEntry::make(bootstrap, LogTime(1000))
}

/// Commands of one term. Their payloads have `bytes` bytes and differ from each other.
pub(super) fn commands(term: u64, first: u64, count: u64, bytes: usize) -> Batch {
    let mut builder = BatchBuilder::default();
    for index in first..first + count {
        let payload: Vec<u8> =
            (0..bytes).map(|at| (at as u64 * 7 + index + term * 31) as u8).collect();
        let (kind, time) = (EntryKind::COMMAND, LogTime(1000 + index));
        builder.push(EntryHeader { kind, id: id(term, index), time }, &payload);
    }
    builder.take().unwrap()
}

/// An entry with the configuration of one node at this address.
pub(super) fn configured(id: LogId, time: LogTime, address: &str) -> Batch {
    let mut payload = Vec::new();
    configuration(address).encode(&mut payload);
    let mut builder = BatchBuilder::default();
    builder.push(EntryHeader { kind: EntryKind::CONFIGURATION, id, time }, &payload);
    builder.take().unwrap()
}

pub(super) fn entries_of(batch: &Batch) -> Vec<Vec<u8>> {
    batch.iter().map(|entry| entry.bytes().to_vec()).collect()
}

/// The hard state of a node that hasn't voted in this term.
pub(super) fn in_term(term: u64) -> HardState {
    HardState { term: Term(term), ..HardState::default() }
}

pub(super) fn vote(term: u64, who: u16) -> HardState {
    let member = Member { id: node(who), incarnation: Incarnation(u128::from(who)) };
    HardState { vote: Some(member), ..in_term(term) }
}

pub(super) fn open<D: Disk>(disk: &D, options: OpenOptions) -> Result<Opened<D>, StorageError> {
    Directory::open(disk.clone(), &root(), options, &mut sink)
}

/// Opens the directory of a node that is part of no cluster.
pub(super) fn unformed<D: Disk>(
    disk: &D,
    options: OpenOptions,
) -> Result<Unformed<D>, StorageError> {
    match open(disk, options)? {
        Opened::Unformed(unformed) => Ok(*unformed),
        Opened::Formed(_) => panic!("the directory has a log"),
    }
}

/// Opens the directory of a node that is part of a cluster.
pub(super) fn start<D: Disk>(disk: &D) -> Result<Recovered<D>, StorageError> {
    start_with(disk, options())
}

pub(super) fn start_with<D: Disk>(
    disk: &D,
    options: OpenOptions,
) -> Result<Recovered<D>, StorageError> {
    match open(disk, options)? {
        Opened::Formed(recovered) => Ok(*recovered),
        Opened::Unformed(_) => panic!("the directory has no log"),
    }
}

/// A new directory whose log has the bootstrap entry.
pub(super) fn bootstrapped<D: Disk>(disk: &D, options: OpenOptions) -> Recovered<D> {
    unformed(disk, options).unwrap().bootstrap(&bootstrap(5)).unwrap()
}

/// The same on a new disk.
pub(super) fn fresh() -> (LosableDisk, Recovered<LosableDisk>) {
    let disk = LosableDisk::new();
    let node = bootstrapped(&disk, options());
    (disk, node)
}

/// The same with this many commands of term 1 after the bootstrap entry, in one block.
pub(super) fn with_commands(count: u64, bytes: usize) -> (LosableDisk, Recovered<LosableDisk>) {
    let (disk, mut node) = fresh();
    append(&mut node.writer, id(0, 1), commands(1, 2, count, bytes));
    (disk, node)
}

/// The same in several blocks of `count` commands each.
pub(super) fn with_blocks(
    blocks: u64,
    count: u64,
    bytes: usize,
) -> (LosableDisk, Recovered<LosableDisk>) {
    let (disk, mut node) = with_commands(count, bytes);
    for last in (1..blocks).map(|block| 1 + block * count) {
        append(&mut node.writer, id(1, last), commands(1, last + 1, count, bytes));
    }
    (disk, node)
}

/// A log that begins after 11@1 and ends with 40@1, with snapshots up to 19@1 and 25@1. Also returns
/// all 40 entries.
pub(super) fn after_a_snapshot() -> (LosableDisk, Vec<Vec<u8>>) {
    let (disk, mut node) = with_commands(10, 1000);
    append(&mut node.writer, id(1, 11), commands(1, 12, 9, 1000));
    append(&mut node.writer, id(1, 20), commands(1, 21, 10, 1000));
    append(&mut node.writer, id(1, 30), commands(1, 31, 10, 1000));
    let log = all_entries(&mut node.files, 1, Index(40));
    for last in [id(1, 19), id(1, 25)] {
        build(&mut node.files, last, 10).unwrap();
    }
    let (through, wanted) = (Index(19), Index(19));
    node.files.perform(FileWork::RemoveThrough { through, wanted, max_bytes: u64::MAX }).unwrap();
    (disk.after_process_end(), log)
}

/// The damage for which a start refuses the directory.
pub(super) fn refusal(disk: &LosableDisk) -> Corruption {
    match start(disk) {
        Err(StorageError::Corrupt(damage)) => *damage,
        other => panic!("{other:?}"),
    }
}

pub(super) fn inspect(disk: &LosableDisk) -> Inspection<LosableDisk> {
    Inspection::open(disk.clone(), &root()).unwrap()
}

/// Puts the right checksum into a page or into the head of a block, which has it at `at`.
pub(super) fn reseal(bytes: &mut [u8], at: usize) {
    let crc = crc32fast::hash(&[&bytes[..at], &bytes[at + 4..]].concat());
    bytes[at..at + 4].copy_from_slice(&crc.to_le_bytes());
}

pub(super) fn write(hard_state: Option<HardState>, keep: LogId, batches: Vec<Batch>) -> LogWork {
    LogWork::Write { seq: WriteSeq(1), hard_state, keep, batches }
}

/// Writes only the hard state. `last` is the last entry of the log.
pub(super) fn save(hard_state: HardState, last: LogId) -> LogWork {
    write(Some(hard_state), last, Vec::new())
}

/// Removes the segments that contain only entries up to this one.
pub(super) fn remove_through(through: u64) -> FileWork {
    FileWork::RemoveThrough { through: Index(through), wanted: Index(u64::MAX), max_bytes: 0 }
}

pub(super) fn append<D: Disk>(writer: &mut LogWriter<D>, keep: LogId, batch: Batch) {
    let term = batch.last().term;
    let hard_state = (term > keep.term).then_some(in_term(term.0));
    let report = writer.perform(write(hard_state, keep, vec![batch])).unwrap();
    assert!(matches!(report.done, LogDone::Written { .. }));
}

/// Appends a batch with the term and the vote in the hard state.
pub(super) fn append_in_term<D: Disk>(writer: &mut LogWriter<D>, keep: LogId, batch: Batch) {
    let report = writer.perform(write(None, keep, vec![batch])).unwrap();
    assert!(matches!(report.done, LogDone::Written { .. }));
}

/// The encodings of all entries of the log, in order, as the file thread reads them.
pub(super) fn all_entries<D: Disk>(
    files: &mut FileWorker<D>,
    first: u64,
    last: Index,
) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    let mut next = Index(first);
    while next <= last {
        let work = FileWork::Read { ticket: 4, first: next, last, max_bytes: 700 };
        match files.perform(work).unwrap() {
            FileReport::Entries { ticket: 4, batch } => {
                assert_eq!(batch.first().index, next);
                found.extend(entries_of(&batch));
                next = batch.last().index + 1;
            }
            other => panic!("{other:?} for {next} of {last}"),
        }
    }
    found
}

/// The same for the whole log that a start has found.
pub(super) fn whole_log<D: Disk>(node: &mut Recovered<D>) -> Vec<Vec<u8>> {
    let (base, last) = (node.restored.base.index, node.restored.last);
    let entries = all_entries(&mut node.files, base.0 + 1, last);
    assert_eq!(entries.len() as u64, last.0 - base.0);
    entries
}

pub(super) fn entry_id(bytes: &[u8]) -> LogId {
    EntryRef::read(bytes).unwrap().id()
}
