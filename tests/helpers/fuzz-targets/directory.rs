//! An in-memory data directory, and the checks that the storage fuzz targets share.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use raft_model::{Incarnation, Index, LogId, NodeId};
use raft_state::kv::{Loader, Machine};
use raft_storage::{
    AccessMode, Disk, DiskFile, FileReport, FileWork, MemoryDisk, OpenOptions, OpenOutcome,
    PayloadError, RecoveredStorage, SnapshotSink, StorageDirectory, StorageError, SyncMode,
};

use super::assert_printable;
use super::checksums::PAGE_BYTES;

/// The path of the data directory.
pub(crate) const DATA_DIR: &str = "/data/1";

/// File contents by path, relative to the data directory.
pub(crate) type FileMap = BTreeMap<String, Vec<u8>>;

pub(crate) fn node_id(id: u16) -> NodeId {
    NodeId::new(id).expect("node ids start at 1")
}

pub(crate) fn open_options() -> OpenOptions {
    OpenOptions {
        node: node_id(1),
        incarnation: Incarnation(0xabcd),
        seed: 77,
        segment_bytes: 8192,
        sync: SyncMode::Always,
        maps_all_appends: false,
        min_free_bytes: 0,
    }
}

pub(crate) fn disk_with_files(files: &FileMap) -> MemoryDisk {
    let disk = MemoryDisk::default();
    for subdirectory in ["", "log", "snapshots"] {
        disk.create_directory(&Path::new(DATA_DIR).join(subdirectory))
            .expect("in-memory I/O can't fail");
    }
    for (name, contents) in files {
        write_file(&disk, &Path::new(DATA_DIR).join(name), contents);
    }
    disk
}

pub(crate) fn write_file(disk: &MemoryDisk, path: &Path, contents: &[u8]) {
    let file = disk.open(path, AccessMode::Create).expect("in-memory I/O can't fail");
    file.write_at(0, contents).expect("in-memory I/O can't fail");
}

/// Reads all files of the data directory except the lock file.
pub(crate) fn read_files(disk: &MemoryDisk) -> FileMap {
    let mut files = FileMap::new();
    for subdirectory in ["", "log", "snapshots"] {
        let subdirectory = PathBuf::from(subdirectory);
        let Ok(names) = disk.list(&Path::new(DATA_DIR).join(&subdirectory)) else { continue };
        for name in names {
            let name = subdirectory.join(name);
            let Ok(file) = disk.open(&Path::new(DATA_DIR).join(&name), AccessMode::Read) else {
                continue;
            };
            let length = file.length().expect("in-memory I/O can't fail");
            let mut contents = vec![0; length as usize];
            file.read_at(0, &mut contents).expect("in-memory I/O can't fail");
            files.insert(name.display().to_string(), contents);
        }
    }
    files.remove("LOCK");
    files
}

/// Opens and recovers the data directory, as a node does at startup.
pub(crate) fn open_storage(disk: &MemoryDisk) -> Result<OpenOutcome<MemoryDisk>, StorageError> {
    StorageDirectory::open(
        disk.clone(),
        Path::new(DATA_DIR),
        open_options(),
        &mut MachineSink::boxed,
    )
}

/// A snapshot sink that loads the key-value state machine.
#[derive(Debug, Default)]
pub(crate) struct MachineSink {
    loader: Option<Loader>,
    pub(crate) machine: Option<Machine>,
}

impl MachineSink {
    pub(crate) fn boxed() -> Box<dyn SnapshotSink> {
        Box::new(MachineSink { loader: Some(Loader::new()), machine: None })
    }

    /// Extracts the loaded state machine from a sink created by `boxed`.
    pub(crate) fn take_machine(sink: Box<dyn SnapshotSink>) -> Machine {
        let sink: Box<dyn std::any::Any> = sink;
        let machine_sink =
            sink.downcast::<MachineSink>().expect("storage returns the sink that it was given");
        machine_sink.machine.expect("a returned sink is finished")
    }
}

impl SnapshotSink for MachineSink {
    fn take(&mut self, payload: &[u8]) -> Result<(), PayloadError> {
        let loader = self.loader.as_mut().expect("data after the sink was finished");
        loader.feed(payload).map_err(|error| PayloadError::Malformed(error.to_string()))
    }

    fn finish(&mut self) -> Result<(), PayloadError> {
        let loader = self.loader.take().expect("the sink was finished twice");
        let machine =
            loader.finish().map_err(|error| PayloadError::Malformed(error.to_string()))?;
        self.machine = Some(machine);
        Ok(())
    }
}

/// Reads all encoded log entries in order, as the file thread does.
pub(crate) fn read_entries(recovered: &mut RecoveredStorage<MemoryDisk>) -> Vec<Vec<u8>> {
    let mut entries = Vec::new();
    let (mut next_index, last) =
        (recovered.initial_state.base.index + 1, recovered.initial_state.last);
    while next_index <= last {
        let work =
            FileWork::ReadEntries { request_id: 0, first: next_index, last, max_bytes: 4096 };
        match recovered.file_worker.perform(work).expect("a recovered log must be readable") {
            FileReport::Entries { batch, .. } => {
                assert_eq!(batch.first().index, next_index, "the log has a gap");
                entries.extend(batch.iter().map(|entry| entry.bytes().to_vec()));
                next_index = batch.last().index + 1;
            }
            other => panic!("{other:?} for entry {next_index} of {last}"),
        }
    }
    entries
}

/// Checks that the recovered state agrees with the log.
pub(crate) fn check_recovered(recovered: &RecoveredStorage<MemoryDisk>, log: &[Vec<u8>]) {
    let entry_id = |bytes: &Vec<u8>| raft_model::EntryRef::read(bytes).expect("verified").id();
    let ids: Vec<LogId> = log.iter().map(entry_id).collect();
    let last_index = ids.last().map_or(recovered.initial_state.base.index, |id| id.index);
    assert_eq!(recovered.initial_state.last, last_index);
    let term_at = |index: Index| {
        let run = recovered.initial_state.runs.iter().rfind(|run| run.first <= index);
        run.map(|run| run.term).expect("each entry belongs to a term run")
    };
    for (offset, id) in (1..).zip(&ids) {
        assert_eq!(id.index, recovered.initial_state.base.index + offset);
        assert_eq!(id.term, term_at(id.index), "wrong term for entry {id}");
        assert!(
            id.term <= recovered.initial_state.hard_state.term,
            "the term of entry {id} exceeds the current term"
        );
    }
    assert!(!recovered.initial_state.configurations.is_empty());
    assert!(recovered.initial_state.configurations.is_sorted_by(|a, b| a.0 < b.0));
    assert!(
        recovered
            .initial_state
            .configurations
            .iter()
            .all(|(index, _)| *index <= recovered.initial_state.last)
    );
    assert_eq!(recovered.identity.cluster, Some((recovered.cluster, recovered.epoch)));
    if let Some(snapshot) = &recovered.snapshot {
        assert!(
            snapshot.id.last.index <= recovered.initial_state.last,
            "the log ends before the snapshot"
        );
        assert!(
            snapshot.id.last.index >= recovered.initial_state.base.index,
            "there is a gap between the snapshot and the log"
        );
    } else {
        assert_eq!(recovered.initial_state.base, LogId::ORIGIN);
    }
}

/// Checks that a startup error identifies the problem and its location.
pub(crate) fn check_open_error(error: &StorageError, files: &FileMap) {
    assert_printable(&error.to_string());
    match error {
        StorageError::Corrupt(corruption) => {
            let name = corruption.file.display().to_string();
            let length = files.get(&name).map(Vec::len);
            // A block lost to truncation may have started shortly after the new end of the file.
            let max_offset = length.unwrap_or_default().next_multiple_of(PAGE_BYTES) as u64;
            assert!(corruption.offset <= max_offset, "{error}: {name} ends before {max_offset}");
            let is_required = ["identity", "hardstate", "log"].contains(&&*name);
            assert!(length.is_some() || is_required, "{error}: there is no {name}");
            if let Some((first, Some(last))) = corruption.entries {
                assert!(first <= last, "{error}");
            }
        }
        StorageError::UnsupportedFormat { found, supported, .. } => {
            assert!(found > supported, "{error}")
        }
        StorageError::WrongNode { found, expected, .. } => assert_ne!(found, expected),
        StorageError::LostWrites { last, committed, .. } => assert!(committed > last, "{error}"),
        StorageError::ForeignFile { .. } => {}
        other => panic!("unexpected error without a disk fault: {other}"),
    }
}
