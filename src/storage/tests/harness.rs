//! A directory on a losable disk, a script of operations, and checks of what a start finds.

use std::path::{Path, PathBuf};

use super::images::sink;
use super::losable::LosableDisk;
use crate::model::{
    Batch, BatchBuilder, Boot, Bootstrap, BootstrapEntry, ClusterId, Configuration, EntryHeader,
    EntryKind, Epoch, HardState, Incarnation, Index, LogId, LogTime, Member, MemberInfo,
    MemberRole, NodeId, SnapshotId, Term, WriteSeq,
};
use crate::storage::{
    Directory, Disk, FileReport, FileWork, FileWorker, LogDone, LogWork, LogWriter, OpenOptions,
    Opened, Recovered, StorageError, SyncMode,
};

pub(super) const ROOT: &str = "/data/1";

pub(super) fn root() -> PathBuf {
    PathBuf::from(ROOT)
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

pub(super) fn vote(term: u64, who: u16) -> HardState {
    let member = Member { id: node(who), incarnation: Incarnation(u128::from(who)) };
    HardState { term: Term(term), vote: Some(member), ..HardState::default() }
}

/// Opens the directory of a node that is part of a cluster.
pub(super) fn start<D: Disk>(disk: &D) -> Result<Recovered<D>, StorageError> {
    start_with(disk, options())
}

pub(super) fn start_with<D: Disk>(
    disk: &D,
    options: OpenOptions,
) -> Result<Recovered<D>, StorageError> {
    match Directory::open(disk.clone(), Path::new(ROOT), options, &mut sink)? {
        Opened::Formed(recovered) => Ok(*recovered),
        Opened::Unformed(_) => panic!("the directory has no log"),
    }
}

/// A new directory whose log has the bootstrap entry.
pub(super) fn bootstrapped<D: Disk>(disk: &D, options: OpenOptions) -> Recovered<D> {
    match Directory::open(disk.clone(), Path::new(ROOT), options, &mut sink).unwrap() {
        Opened::Unformed(unformed) => unformed.bootstrap(&bootstrap(5)).unwrap(),
        Opened::Formed(_) => panic!("the directory has a log"),
    }
}

pub(super) fn append<D: Disk>(writer: &mut LogWriter<D>, keep: LogId, batch: Batch) {
    let term = batch.last().term;
    let hard_state =
        (term > keep.term).then_some(HardState { term, vote: None, ..HardState::default() });
    let work = LogWork::Write { seq: WriteSeq(1), hard_state, keep, batches: vec![batch] };
    let report = writer.perform(work).unwrap();
    assert!(matches!(report.done, LogDone::Written { .. }));
}

/// Appends a batch with the term and the vote in the hard state.
pub(super) fn append_in_term<D: Disk>(writer: &mut LogWriter<D>, keep: LogId, batch: Batch) {
    let work = LogWork::Write { seq: WriteSeq(1), hard_state: None, keep, batches: vec![batch] };
    let report = writer.perform(work).unwrap();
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
                found.extend(batch.iter().map(|entry| entry.bytes().to_vec()));
                next = batch.last().index + 1;
            }
            other => panic!("{other:?} for {next} of {last}"),
        }
    }
    found
}

/// The expected contents of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(super) struct Known {
    pub(super) hard_state: HardState,
    pub(super) cluster: Option<ClusterId>,
    pub(super) log: Vec<Vec<u8>>,
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// The process starts, for the first time or again.
    Start,
    /// The log is bootstrapped, for the first time or again.
    Bootstrap(u128),
    /// This many entries of a term, with payloads of this length, after a kept index.
    Write {
        term: u64,
        keep: u64,
        count: u64,
        bytes: usize,
    },
    /// A vote in a term for a node.
    Vote(u64, u16),
    Mark,
    Spare,
    Stop,
}

/// A node that runs a script.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) disk: LosableDisk,
    pub(super) options: OpenOptions,
    /// Everything that was reported as done.
    pub(super) acknowledged: Known,
    /// The same, including the operation in progress.
    pub(super) under_way: Option<Known>,
    pub(super) boot: Boot,
    seq: u64,
    workers: Workers,
}

#[derive(Debug)]
enum Workers {
    None,
    Unformed(Box<crate::storage::Unformed<LosableDisk>>),
    Formed(Box<(LogWriter<LosableDisk>, FileWorker<LosableDisk>)>),
}

impl Run {
    pub(super) fn new(disk: LosableDisk) -> Run {
        Run {
            disk,
            options: options(),
            acknowledged: Known::default(),
            under_way: None,
            boot: Boot(0),
            seq: 0,
            workers: Workers::None,
        }
    }

    /// Runs the script until it ends or an operation fails.
    pub(super) fn go(&mut self, script: &[Step]) -> Result<(), StorageError> {
        for step in script {
            self.step(step)?;
            if let Some(done) = self.under_way.take() {
                self.acknowledged = done;
            }
        }
        Ok(())
    }

    fn step(&mut self, step: &Step) -> Result<(), StorageError> {
        match *step {
            Step::Start => return self.start(),
            Step::Bootstrap(cluster) => return self.found(cluster),
            _ => {}
        }
        let work = match *step {
            Step::Write { term, keep, count, bytes } => self.write(term, keep, count, bytes),
            Step::Vote(term, who) => {
                let mut next = self.acknowledged.clone();
                next.hard_state = vote(term, who);
                self.under_way = Some(next);
                self.seq += 1;
                let keep = self.last();
                let (seq, hard_state) = (WriteSeq(self.seq), Some(vote(term, who)));
                LogWork::Write { seq, hard_state, keep, batches: Vec::new() }
            }
            Step::Mark => LogWork::Mark,
            Step::Stop => LogWork::Stop,
            Step::Spare => {
                let Workers::Formed(workers) = &mut self.workers else { panic!("no workers") };
                return workers.1.perform(FileWork::MakeSpare).map(|_| ());
            }
            Step::Start | Step::Bootstrap(_) => unreachable!("done above"),
        };
        let Workers::Formed(workers) = &mut self.workers else { panic!("no workers") };
        let done = workers.0.perform(work);
        if done.is_err() {
            let again = workers.0.perform(LogWork::Mark);
            assert!(matches!(again, Err(StorageError::Poisoned)), "{again:?} after {done:?}");
        }
        done.map(|_| ())
    }

    fn write(&mut self, term: u64, keep: u64, count: u64, bytes: usize) -> LogWork {
        let batch = commands(term, keep + 1, count, bytes);
        let mut next = self.acknowledged.clone();
        let keep_id = entry_id(&next.log[keep as usize - 1]);
        next.log.truncate(keep as usize);
        next.log.extend(batch.iter().map(|entry| entry.bytes().to_vec()));
        let mut hard_state = None;
        if next.hard_state.term < Term(term) {
            next.hard_state = HardState { term: Term(term), vote: None, ..HardState::default() };
            hard_state = Some(next.hard_state);
        }
        self.under_way = Some(next);
        self.seq += 1;
        // Several batches make one block.
        let middle = Index(keep + 1 + count / 2);
        let parts =
            [batch.slice(Index(0), middle.previous()), batch.slice(middle, Index(u64::MAX))];
        let batches = parts.into_iter().flatten().collect();
        LogWork::Write { seq: WriteSeq(self.seq), hard_state, keep: keep_id, batches }
    }

    fn last(&self) -> LogId {
        self.acknowledged.log.last().map_or(LogId::ORIGIN, |entry| entry_id(entry))
    }

    fn found(&mut self, cluster: u128) -> Result<(), StorageError> {
        let bootstrap = bootstrap(cluster);
        let mut next = self.acknowledged.clone();
        next.cluster = Some(ClusterId(cluster));
        next.log = vec![bootstrap.batch().bytes().to_vec()];
        self.under_way = Some(next);
        match std::mem::replace(&mut self.workers, Workers::None) {
            Workers::Unformed(unformed) => {
                let recovered = unformed.bootstrap(&bootstrap)?;
                self.workers = Workers::Formed(Box::new((recovered.writer, recovered.files)));
            }
            Workers::Formed(mut workers) => {
                workers.0.perform(LogWork::Rebootstrap { bootstrap })?;
                self.workers = Workers::Formed(workers);
            }
            Workers::None => panic!("no workers"),
        }
        Ok(())
    }

    /// Starts, and checks that the result is what was acknowledged, perhaps with the operation in
    /// progress.
    pub(super) fn start(&mut self) -> Result<(), StorageError> {
        self.workers = Workers::None;
        let (disk, options) = (self.disk.clone(), self.options.clone());
        let opened = Directory::open(disk, Path::new(ROOT), options, &mut sink)?;
        let found = match opened {
            Opened::Unformed(unformed) => {
                assert!(unformed.boot() > self.boot, "{:?}", unformed.boot());
                self.boot = unformed.boot();
                self.workers = Workers::Unformed(unformed);
                Known::default()
            }
            Opened::Formed(mut recovered) => {
                assert!(
                    recovered.restored.boot > self.boot,
                    "{:?} after {:?}",
                    recovered.restored.boot,
                    self.boot
                );
                self.boot = recovered.restored.boot;
                let log = all_entries(&mut recovered.files, 1, recovered.restored.last);
                check_recovered(&recovered, &log);
                let known = Known {
                    hard_state: recovered.restored.hard_state,
                    cluster: Some(recovered.cluster),
                    log,
                };
                self.workers = Workers::Formed(Box::new((recovered.writer, recovered.files)));
                known
            }
        };
        self.check(found);
        Ok(())
    }

    fn check(&mut self, found: Known) {
        let under_way = self.under_way.take();
        let mut lawful = vec![self.acknowledged.clone()];
        if let Some(next) = under_way {
            // The hard state of a write becomes durable before its entries.
            let hard_state = next.hard_state;
            lawful.push(Known { hard_state, ..self.acknowledged.clone() });
            lawful.push(next);
        }
        let show = |known: &Known| {
            let ids: Vec<LogId> = known.log.iter().map(|entry| entry_id(entry)).collect();
            format!("{:?} {:?} {ids:?}", known.cluster, known.hard_state)
        };
        assert!(
            lawful.contains(&found),
            "found {}\nlawful {:#?}",
            show(&found),
            lawful.iter().map(show).collect::<Vec<_>>()
        );
        self.acknowledged = found;
    }
}

fn check_recovered(recovered: &Recovered<LosableDisk>, log: &[Vec<u8>]) {
    let entries: Vec<_> =
        log.iter().map(|bytes| crate::model::EntryRef::read(bytes).unwrap()).collect();
    let mut runs: Vec<crate::model::TermRun> = Vec::new();
    for entry in &entries {
        let (term, first) = (entry.id().term, entry.id().index);
        if runs.last().is_none_or(|run| run.term != term) {
            runs.push(crate::model::TermRun { term, first });
        }
    }
    assert_eq!(recovered.restored.runs, runs);
    assert_eq!(recovered.restored.base, LogId::ORIGIN);
    assert_eq!(recovered.restored.last_time, entries.last().unwrap().time());
    assert_eq!(recovered.restored.configurations.len(), 1);
    assert_eq!(recovered.identity.cluster, Some((recovered.cluster, recovered.epoch)));
}

pub(super) fn entry_id(bytes: &[u8]) -> LogId {
    crate::model::EntryRef::read(bytes).unwrap().id()
}

/// Covers everything that changes a directory: formatting, a first and a second bootstrap, small
/// and large blocks, votes, marks, rotation with and without a spare, suffixes replaced within a
/// segment and across segments, clean stops, starts.
pub(super) fn whole_script() -> Vec<Step> {
    let write = |term, keep, count, bytes| Step::Write { term, keep, count, bytes };
    vec![
        Step::Start,
        Step::Bootstrap(5),
        Step::Bootstrap(3),
        Step::Vote(1, 2),
        write(1, 1, 1, 10),
        Step::Bootstrap(4),
        write(1, 1, 1, 10),
        write(1, 2, 3, 700),
        Step::Mark,
        write(2, 3, 2, 100),
        Step::Spare,
        write(2, 5, 4, 1900),
        write(2, 9, 3, 1800),
        write(3, 8, 1, 40),
        Step::Stop,
        Step::Start,
        Step::Start,
        write(3, 9, 2, 3000),
        write(4, 7, 6, 1500),
        Step::Mark,
        Step::Vote(5, 3),
        Step::Start,
        write(5, 13, 1, 20_000),
        write(6, 13, 1, 5),
    ]
}
