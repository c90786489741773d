//! A node's directory as files in memory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use raft_model::{Incarnation, Index, LogId, NodeId};
use raft_state::kv::{Loader, Machine};
use raft_storage::{
    Access, Directory, Disk, DiskFile, FileReport, FileWork, MemoryDisk, OpenOptions, Opened,
    Recovered, Refusal, SnapshotSink, StorageError, SyncMode,
};

use super::assert_printable;
use super::mend::PAGE_BYTES;

/// The path of the directory.
pub(crate) const ROOT: &str = "/data/1";

/// Files with their contents, by name relative to the directory.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

pub(crate) fn node(number: u16) -> NodeId {
    NodeId::new(number).expect("a node's number isn't 0")
}

pub(crate) fn options() -> OpenOptions {
    OpenOptions {
        node: node(1),
        incarnation: Incarnation(0xabcd),
        seed: 77,
        segment_bytes: 8192,
        sync: SyncMode::Always,
        min_free_bytes: 0,
    }
}

/// A disk with these files.
pub(crate) fn disk_of(files: &Files) -> MemoryDisk {
    let disk = MemoryDisk::default();
    for folder in ["", "log", "snapshots"] {
        disk.create_directory(&Path::new(ROOT).join(folder)).expect("memory takes a folder");
    }
    for (name, contents) in files {
        put(&disk, &Path::new(ROOT).join(name), contents);
    }
    disk
}

pub(crate) fn put(disk: &MemoryDisk, path: &Path, contents: &[u8]) {
    let file = disk.open(path, Access::Create).expect("memory takes a file");
    file.write_at(0, contents).expect("memory takes bytes");
}

/// The files of a disk, without the lock file.
pub(crate) fn files_of(disk: &MemoryDisk) -> Files {
    let mut files = Files::new();
    for folder in ["", "log", "snapshots"] {
        let folder = PathBuf::from(folder);
        let Ok(names) = disk.list(&Path::new(ROOT).join(&folder)) else { continue };
        for name in names {
            let name = folder.join(name);
            let Ok(file) = disk.open(&Path::new(ROOT).join(&name), Access::Read) else { continue };
            let length = file.length().expect("a file in memory has a length");
            let mut contents = vec![0; length as usize];
            file.read_at(0, &mut contents).expect("a file in memory is read");
            files.insert(name.display().to_string(), contents);
        }
    }
    files.remove("LOCK");
    files
}

/// Starts a node on the disk.
pub(crate) fn open(disk: &MemoryDisk) -> Result<Opened<MemoryDisk>, StorageError> {
    Directory::open(disk.clone(), Path::new(ROOT), options(), &mut Store::sink)
}

/// The state machine, loaded from a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Store {
    loader: Option<Loader>,
    pub(crate) machine: Option<Machine>,
}

impl Store {
    pub(crate) fn sink() -> Box<dyn SnapshotSink> {
        Box::new(Store { loader: Some(Loader::new()), machine: None })
    }

    /// The state machine that was loaded into a sink of [`Store::sink`].
    pub(crate) fn machine(sink: Box<dyn SnapshotSink>) -> Machine {
        let sink: Box<dyn std::any::Any> = sink;
        let store = sink.downcast::<Store>().expect("it is the sink that was given");
        store.machine.expect("a sink that is given back is full")
    }
}

impl SnapshotSink for Store {
    fn take(&mut self, payload: &[u8]) -> Result<(), Refusal> {
        let loader = self.loader.as_mut().expect("nothing comes behind the end");
        loader.take(payload).map_err(|error| Refusal::Malformed(error.to_string()))
    }

    fn finish(&mut self) -> Result<(), Refusal> {
        let loader = self.loader.take().expect("it ends once");
        let machine = loader.finish().map_err(|error| Refusal::Malformed(error.to_string()))?;
        self.machine = Some(machine);
        Ok(())
    }
}

/// The encodings of all entries in the log, in order, as the file thread reads them.
pub(crate) fn entries(recovered: &mut Recovered<MemoryDisk>) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    let (mut next, last) = (recovered.restored.base.index + 1, recovered.restored.last);
    while next <= last {
        let work = FileWork::Read { ticket: 0, first: next, last, max_bytes: 4096 };
        match recovered.files.perform(work).expect("what was recovered is read") {
            FileReport::Entries { batch, .. } => {
                assert_eq!(batch.first().index, next, "the log has a gap");
                found.extend(batch.iter().map(|entry| entry.bytes().to_vec()));
                next = batch.last().index + 1;
            }
            other => panic!("{other:?} for entry {next} of {last}"),
        }
    }
    found
}

/// The report of a start must agree with the log.
pub(crate) fn check_recovered(recovered: &Recovered<MemoryDisk>, log: &[Vec<u8>]) {
    let read = |bytes: &Vec<u8>| raft_model::EntryRef::read(bytes).expect("verified").id();
    let ids: Vec<LogId> = log.iter().map(read).collect();
    let last = ids.last().map_or(recovered.restored.base.index, |id| id.index);
    assert_eq!(recovered.restored.last, last);
    let term_of = |index: Index| {
        let run = recovered.restored.runs.iter().rfind(|run| run.first <= index);
        run.map(|run| run.term).expect("each entry lies in a run")
    };
    for (number, id) in (1..).zip(&ids) {
        assert_eq!(id.index, recovered.restored.base.index + number);
        assert_eq!(id.term, term_of(id.index), "of entry {id}");
        assert!(id.term <= recovered.restored.hard_state.term, "entry {id} is above the term");
    }
    assert!(!recovered.restored.configurations.is_empty());
    assert!(recovered.restored.configurations.is_sorted_by(|one, other| one.0 < other.0));
    assert!(
        recovered
            .restored
            .configurations
            .iter()
            .all(|(index, _)| *index <= recovered.restored.last)
    );
    assert_eq!(recovered.identity.cluster, Some((recovered.cluster, recovered.epoch)));
    if let Some(loaded) = &recovered.snapshot {
        assert!(
            loaded.id.last.index <= recovered.restored.last,
            "the log ends before the snapshot"
        );
        assert!(loaded.id.last.index >= recovered.restored.base.index, "nothing leads to the log");
    } else {
        assert_eq!(recovered.restored.base, LogId::ORIGIN);
    }
}

/// A refusal must name what is wrong, and where.
pub(crate) fn check_refusal(error: &StorageError, files: &Files) {
    assert_printable(&error.to_string());
    match error {
        StorageError::Corrupt(damage) => {
            let name = damage.file.display().to_string();
            let length = files.get(&name).map(Vec::len);
            // A removed block may have begun shortly after the end.
            let ends = length.unwrap_or_default().next_multiple_of(PAGE_BYTES) as u64;
            assert!(damage.offset <= ends, "{error}: {name} ends before {ends}");
            let is_part = ["identity", "hardstate", "log"].contains(&&*name);
            assert!(length.is_some() || is_part, "{error}: there is no {name}");
            if let Some((first, Some(last))) = damage.entries {
                assert!(first <= last, "{error}");
            }
        }
        StorageError::Newer { found, supported, .. } => assert!(found > supported, "{error}"),
        StorageError::OtherNode { found, expected, .. } => assert_ne!(found, expected),
        StorageError::Foreign { .. } => {}
        other => panic!("nothing of this disk failed: {other}"),
    }
}
